"""Every flag of etcd is known, under all its names and with its default."""

import re
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import pykvd
from pykvd.config import Config, ConfigError
from pykvd.config.catalog import FLAGS, IGNORED_FLAGS, OPTIONS, START_OPTIONS
from pykvd.config.support import NO_EFFECT, REFUSED
from pykvd.config.usage import usage
from pykvd.config.values import parse_duration


def reference() -> list[tuple[str, str, str]]:
    """Flag, keys in a file, default."""
    lines = Path(__file__).with_name("flags.tsv").read_text().splitlines()
    rows = [line.split("\t") for line in lines if not line.startswith("#")]
    return [(flag, keys, default) for flag, keys, default in rows]


OTHER_DEFAULTS = {
    # etcd 3.6 can only exit; up to 3.5, which had the URLs of tokens, this was the default.
    "discovery-fallback": "proxy",
    # etcd lets every web page call it.
    "cors": "",
    # 0 means etcd's 100ms, or more while small writes keep coming.
    "backend-batch-interval": "0s",
}


@pytest.mark.parametrize(("name", "keys", "default"), reference())
def test_each_etcd_flag_is_known_with_its_file_key_and_default(
    name: str, keys: str, default: str
) -> None:
    flag = FLAGS[name]
    default = OTHER_DEFAULTS.get(name, default)
    assert ".".join(flag.file_path) == keys.replace("-", "", 1 if keys == "-" else 0)
    if flag.gate:
        assert Config().feature_gates.enabled(flag.gate) is (default == "true")
    elif flag.option not in START_OPTIONS:
        assert flag.option is not None
        value: Any = getattr(Config(), flag.option.field_name)
        if flag.kind.name == "duration":
            assert value == parse_duration(default)
        else:
            assert flag.kind.show(value) == default


def test_the_flags_that_etcd_lacks_are_exactly_the_expected_set() -> None:
    etcd = {flag for flag, _, _ in reference()}
    assert set(FLAGS) - IGNORED_FLAGS - etcd == {
        "audit-log",
        "auto-disarm",
        "backup-every",
        "backup-keep",
        "backup-key-file",
        "backup-lag",
        "backup-log",
        "backup-to",
        "bootstrap-expect",
        "connection-memory-bytes",
        "discovery-service",
        "early-compaction",
        "enable-ui",
        "hold-level",
        "join",
        "leader-priority",
        "leave-on-stop",
        "min-members",
        "on-damage",
        "remove-dead-after",
        "require-auth",
        "snapshot-format",
        "stabilization-time",
        "workers",
    }


def test_each_ignored_or_refused_flag_is_a_known_option_and_listed_only_once() -> None:
    assert set(OPTIONS) >= NO_EFFECT | set(REFUSED)
    assert not NO_EFFECT & set(REFUSED)


def test_flags_listed_as_unsupported_are_exactly_those_the_server_never_reads() -> None:
    """An option that they do not name is read by the server, and one that they name is not."""
    package = Path(pykvd.__file__).parent
    sources = [path for path in package.rglob("*.py") if path.parent.name not in {"config", "pb"}]
    text = "\n".join(path.read_text() for path in sources)
    read = {field.name for field in fields(Config) if re.search(rf"config\.{field.name}\b", text)}
    if "config.initial_members" in text:
        read.add("initial_cluster")
    if "config.compaction_retention" in text:
        read.add("auto_compaction_retention")
    named = {OPTIONS[flag].field_name for flag in NO_EFFECT | set(REFUSED)}
    checked_only = {"logger"}
    always_on = {"socket_reuse_address"}
    assert {field.name for field in fields(Config)} - named - checked_only - always_on == read


def test_every_options_default_survives_formatting_and_parsing() -> None:
    for option in OPTIONS.values():
        assert option.kind.parse(option.kind.show(option.default)) == option.default


def test_help_leaves_out_just_the_options_without_effect() -> None:
    text = usage(complete=False)
    assert {flag for flag in OPTIONS if f"\n  --{flag} " not in text} == NO_EFFECT
    assert ":\n\n" not in text, "a subject has no flag left"


def test_the_complete_help_has_every_option() -> None:
    text = usage(complete=True)
    assert all(f"  --{flag} " in text for flag in OPTIONS)
    assert max(map(len, text.splitlines())) <= 120


@given(
    st.sampled_from(sorted(FLAGS)),
    st.one_of(
        st.text(st.characters(codec="utf-8"), max_size=12),
        st.text("0123456789.:-=,/hms_xo[]*truefalsnixp", max_size=16),
    ),
)
@example("config-file", "\0")
def test_any_flag_value_is_accepted_or_refused_with_a_one_line_error(name: str, value: str) -> None:
    try:
        Config.from_args([f"--{name}={value}"], {})
    except ConfigError as error:
        assert len(str(error).splitlines()) == 1  # noqa: PT017 - most values raise nothing
