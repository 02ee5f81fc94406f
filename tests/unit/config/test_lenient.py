"""Command lines that start etcd start pykvd too, and sizes take units everywhere."""

import pytest

from pykvd.config import Config
from pykvd.config.catalog import OPTIONS
from pykvd.config.errors import ConfigError
from pykvd.config.options import variable_of

SIZES = [each for each in OPTIONS.values() if each.flag.endswith("-bytes")]


@pytest.mark.parametrize("option", SIZES, ids=lambda each: each.flag)
@pytest.mark.parametrize(("text", "size"), [("1.5MiB", 3 << 19), ("8mb", 8_000_000), ("0x1B", 27)])
def test_size_options_accept_unit_suffixes_in_flags_variables_and_arguments(option, text, size):
    for config in (
        Config.from_args([f"--{option.flag}={text}"], {}),
        Config.from_args([], {variable_of(option.flag): text}),
        Config(**{option.field_name: text}),
    ):
        assert getattr(config, option.field_name) == size


@pytest.mark.parametrize("text", ["8XB", "GB", "-1GB", "99999999999TB"])
def test_malformed_sizes_are_refused(text):
    with pytest.raises(ConfigError, match="quota-backend-bytes"):
        Config.from_args([f"--quota-backend-bytes={text}"], {})


def test_max_request_bytes_above_64_mib_is_lowered_to_64_mib_with_a_log_line(caplog):
    assert Config.from_args(["--max-request-bytes=104857600"], {}).max_request_bytes == 64 << 20
    assert "using the highest limit" in caplog.text


def test_a_duration_as_retention_in_revision_mode_disables_auto_compaction(caplog):
    flags = ["--auto-compaction-mode=revision", "--auto-compaction-retention=5m"]
    assert Config.from_args(flags, {}).compaction_retention == 0
    assert "nothing is compacted" in caplog.text
