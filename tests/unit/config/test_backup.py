"""The options of backups."""

from datetime import timedelta

import pytest

from pykvd.config import Config, ConfigError
from pykvd.config.backup import Keep

DAY = 86400.0


@pytest.mark.parametrize(
    ("text", "keep"),
    [
        ("7d", Keep(7 * DAY)),
        ("1w2d", Keep(9 * DAY)),
        ("1d12h", Keep(1.5 * DAY)),
        ("90m", Keep(5400.0)),
        ("2d,daily=14,weekly=8", Keep(2 * DAY, daily=14, weekly=8)),
        ("36h,hourly=48", Keep(1.5 * DAY, hourly=48)),
    ],
)
def test_valid_backup_keep_values_are_parsed(text: str, keep: Keep) -> None:
    assert Keep.parse(text) == keep


@pytest.mark.parametrize(
    "text", ["", "7", "0", "-1h", "daily=3", "7d,monthly=1", "7d,daily=x", "7d,"]
)
def test_invalid_backup_keep_values_are_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="--backup-keep: "):
        Config(backup_keep=text).validate()


@pytest.mark.parametrize("text", ["6m", "6m,daily=3", "6.0m"])
def test_minutes_below_the_interval_of_snapshots_are_refused_as_they_may_mean_months(text):
    with pytest.raises(ConfigError, match=r"--backup-keep: .*write 180d for months, or 360s"):
        Config(backup_keep=text).validate()


@pytest.mark.parametrize(
    ("keep", "every"), [("360s", 3600), (timedelta(minutes=6), 3600), ("6m", 360), ("60m", 3600)]
)
def test_a_short_window_that_cannot_mean_months_is_accepted(keep, every):
    Config(backup_keep=keep, backup_every=every).validate()


@pytest.mark.parametrize(
    ("text", "days"),
    [
        ("6mo", 180),
        ("6M", 180),
        ("6months,daily=3", 180),
        ("1y", 365),
        ("12mo", 365),
        ("1y6mo", 545),
    ],
)
def test_the_refusal_of_months_or_years_shows_that_time_in_days(text: str, days: int) -> None:
    with pytest.raises(ConfigError, match=f"--backup-keep: .*write {days}d$"):
        Config(backup_keep=text).validate()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("ftp://host/x", "unknown kind of store"),
        ("s3://key:secret@bucket/x", "credentials come from variables"),
        ("abfss://me:secret@account.dfs.core.windows.net/x", "credentials come from variables"),
        ("s3://bucket/x?token=secret", "credentials come from variables"),
        ("s3:///x", "names no bucket"),
    ],
)
def test_an_invalid_backup_location_is_refused_without_showing_its_secrets(
    text: str, reason: str
) -> None:
    with pytest.raises(ConfigError, match=reason) as caught:
        Config(backup_to=text).validate()
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("options", [{"backup_every": -1.0}, {"backup_lag": 0.0}])
def test_backup_durations_that_are_not_positive_are_refused(options: dict[str, float]) -> None:
    with pytest.raises(ConfigError, match="must be >0"):
        Config(**options).validate()
