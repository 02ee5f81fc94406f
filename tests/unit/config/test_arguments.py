"""Every field of a `Config` takes its type or the text of its flag, and nothing else."""

from dataclasses import fields
from pathlib import Path

import pytest

from pykvd import URL, Config
from pykvd.config import ConfigError
from pykvd.config.catalog import OPTIONS

PEER = "http://127.0.0.1:1"


@pytest.mark.parametrize(
    ("name", "given", "value"),
    [
        ("unsafe_no_fsync", "false", False),
        ("unsafe_no_fsync", 1, True),
        ("listen_peer_urls", PEER, (URL.parse(PEER),)),
        ("listen_peer_urls", [PEER], (URL.parse(PEER),)),
        ("listen_peer_urls", "", ()),
        ("quota_backend_bytes", "1000", 1000),
        ("quota_backend_bytes", 2e9, 2_000_000_000),
        ("backup_every", "1m30s", 90.0),
        ("join", "a,b", ("a", "b")),
        ("data_dir", Path("/data"), "/data"),
    ],
)
def test_a_constructor_argument_is_converted_to_the_type_of_its_field(name, given, value):
    found = getattr(Config(**{name: given}), name)
    assert (found, type(found)) == (value, type(value))


def test_every_config_field_accepts_its_default_as_a_string_and_rejects_unrelated_types():
    default = Config()
    for name in (each.name for each in fields(default)):
        option = OPTIONS[name.replace("_", "-")]
        assert Config(**{name: option.kind.show(getattr(default, name))}) == default, name
        for wrong in (object(), b"bytes", [5], {"a": 1}):
            with pytest.raises(TypeError, match=f"^{name} has the type "):
                Config(**{name: wrong})


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("unsafe_no_fsync", "no"),
        ("quota_backend_bytes", "much"),
        ("snapshot_count", -1),
        ("snapshot_count", 1.5),
        ("backup_every", float("nan")),
        ("listen_peer_urls", ["127.0.0.1"]),
    ],
)
def test_an_unusable_argument_raises_an_error_that_names_its_field(name, given):
    with pytest.raises(ConfigError, match=f"^{name} is "):
        Config(**{name: given})
