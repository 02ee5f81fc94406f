"""Options of backups, and the text forms of their values."""

import re
from typing import NamedTuple, Self

from pykvd.common.gotext.durations import SECOND, in_days, parse_span
from pykvd.config.fields import Bool, FilePath, Retention, Seconds
from pykvd.config.options import BOOL, DURATION, PATH, RETENTION, TEXT, Options, option
from pykvd.config.values import quote

_SCHEMES = re.compile(r"([a-z][a-z0-9+.-]*)://", re.IGNORECASE)
_MINUTES = re.compile(r"([0-9]+(?:\.[0-9]+)?)m")
#: The URL schemes of --backup-to: those that the library `obstore` supports, and `file` for a
#: directory.
STORES = ("file", "s3", "s3a", "gs", "az", "azure", "adl", "abfs", "abfss")
DEFAULT_KEEP = "7d"


class BackupOptions(Options):
    """Where and how often this cluster is archived, and how long backups are kept."""

    backup_to: str = option(
        "",
        TEXT,
        "Directory or object store (s3://bucket/path, gs://, az://) that the leader archives to; "
        "empty turns backups off. Set it on every member.",
    )
    backup_every: Seconds = option(3600.0, DURATION, "Interval between full snapshots.")
    backup_keep: Retention = option(
        DEFAULT_KEEP,
        RETENTION,
        "Retention: the point-in-time recovery window, then how many hourly, daily and weekly "
        "snapshots are kept beyond that: 7d, or 2d,daily=14,weekly=8.",
    )
    backup_log: Bool = option(
        True, BOOL, "Also archive every change between snapshots, for point-in-time recovery."
    )
    backup_lag: Seconds = option(
        10.0,
        DURATION,
        "Maximum time before a change is archived: the recovery point objective (RPO).",
    )
    backup_key_file: FilePath = option(
        "",
        PATH,
        "File with a 32-byte key, in hex or base64, that encrypts the archive. Further lines are "
        "earlier keys.",
    )


class Keep(NamedTuple):
    """A parsed --backup-keep: all changes are kept for `seconds`, and then only snapshots.

    `hourly`, `daily` and `weekly` say for how many of the latest hours, days and weeks one snapshot
    each is kept.
    """

    seconds: float
    hourly: int = 0
    daily: int = 0
    weekly: int = 0

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `7d`, `36h` or `2d,hourly=48,daily=14,weekly=8`. Raises ValueError."""
        first, *rest = text.split(",")
        seconds = parse_age(first)
        if seconds <= 0:
            raise ValueError(f"{quote(text)} keeps nothing: begin with a time such as 7d")
        counts: dict[str, int] = {}
        for part in rest:
            name, _, number = part.partition("=")
            known = name in {"hourly", "daily", "weekly"} and name not in counts
            if not known or not re.fullmatch("[0-9]{1,6}", number, re.ASCII):
                raise ValueError(f"expected hourly=N, daily=N or weekly=N once, got {quote(part)}")
            counts[name] = int(number)
        return cls(seconds, **counts)


def check_minutes(keep: str, shortest_s: float, shortest: str) -> None:
    """Refuse a window such as `6m` below `shortest_s` seconds, which probably means months.

    `keep` has passed `Keep.parse`, and `shortest` names the limit. Raises ValueError.
    """
    window = keep.partition(",")[0]
    if (found := _MINUTES.fullmatch(window)) and (seconds := parse_age(window)) < shortest_s:
        days = in_days(f"{round(float(found[1]))}mo")
        raise ValueError(
            f"{quote(window)} is in minutes, and less than {shortest}: "
            f"write {days} for months, or {seconds:g}s if you mean minutes"
        )


def parse_age(text: str) -> float:
    """Seconds of a duration such as `7d`, `1w2d`, `1d12h` or `90m`. Raises ValueError."""
    try:
        return parse_span(text) / SECOND
    except ValueError:
        expected = "expecting 7d, 36h or 90m"
        if days := in_days(text):
            expected = f"there is no unit for months or years: write {days}"
        raise ValueError(f"bad duration {quote(text)}, {expected}") from None


def check_place(text: str) -> None:
    """Check the directory or object store URL for backups. Raises ValueError.

    Secrets must not be in the URL, because process lists and logs show it; the error does not
    repeat them.
    """
    scheme = _SCHEMES.match(text)
    if scheme is None:
        return
    if scheme[1].lower() not in STORES:
        known = ", ".join(f"{each}://" for each in ("s3", "gs", "az", "file"))
        raise ValueError(f"unknown kind of store {quote(scheme[0])}: a directory, or {known}")
    host = text[scheme.end() :].partition("/")[0]
    # An `@` in the host usually follows a login. But Azure's own URLs begin with container@account,
    # so there only a `:` shows a secret.
    secret = ":" if scheme[1].lower() in ("abfs", "abfss") else "@"
    if "?" in text or "#" in text or secret in host:
        raise ValueError(
            "the URL must be only kind, bucket and path: credentials come from variables such as "
            "AWS_ACCESS_KEY_ID"
        )
    if scheme[1].lower() != "file" and not host:
        raise ValueError(f"{quote(text)} names no bucket")
