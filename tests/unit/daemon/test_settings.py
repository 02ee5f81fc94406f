"""The server's `Config` for that of a caller of `pykvd.open`."""

import json
import pickle
import socket
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from pykvd import Config, OpenError
from pykvd.common.formats import NewerFormatError
from pykvd.config import ConfigError
from pykvd.daemon.protocol import Files, Hello
from pykvd.daemon.settings import remembered, server_config, settings_of

SOCKET = "unix:///app/daemon/socket"


def served(config):
    result = server_config(Files("/app"), json.loads(json.dumps(settings_of(config))))
    result.validate()
    return result


@pytest.mark.parametrize("config", [Config(), replace(pickle.loads(pickle.dumps(Config())))])
def test_defaults_are_a_unix_socket_an_hour_of_history_and_a_rotated_log(config):
    config = served(config)
    assert list(map(str, config.listen_urls)) == [SOCKET]
    assert (config.compaction_retention, config.unsafe_no_fsync) == (3600, False)
    assert (config.log_outputs, config.enable_log_rotation) == (("/app/daemon/server.log",), True)


def test_open_config_can_add_a_tcp_listener_and_disable_the_daemons_auto_compaction():
    url = "http://localhost:2379"
    config = served(Config(auto_compaction_retention="0", listen_client_urls=url))
    assert config.compaction_retention == 0
    assert list(map(str, config.listen_urls)) == [url, SOCKET]
    assert list(map(str, config.advertise_client_urls)) == [url]


@pytest.mark.parametrize(
    ("name", "given", "stored"),
    [
        ("auto_compaction_retention", "1d", "1d"),
        ("auto_compaction_retention", timedelta(minutes=90), "1h30m"),
        ("election_timeout", "2s", 2000),
    ],
)
def test_durations_in_saved_daemon_settings_are_json_values(name, given, stored):
    assert settings_of(Config(**{name: given})) == {name: stored}


def test_config_options_of_every_type_given_to_open_reach_the_daemon_unchanged():
    options = {
        "feature_gates": "InitialCorruptCheck=true",
        "backup_lag": 0.123456789123,
        "enable_ui": False,
        "host_whitelist": ("a,b",),
        "log_outputs": ("/var/log/app.log",),
    }
    given, config = Config(**options), served(Config(**options))
    assert all(getattr(config, name) == getattr(given, name) for name in options)


@pytest.mark.parametrize(
    ("options", "listens", "advertises", "expects"),
    [
        ({"join": "203.0.113.1,127.0.0.1,b"}, "http://127.0.0.1:2380", "http://127.0.0.1:2380", 3),
        ({"join": "own:7,b", "peer_auto_tls": True}, "https://0.0.0.0:7", "https://own:7", 2),
        (
            {"join": "a,b,c", "initial_advertise_peer_urls": "http://d:7"},
            "http://0.0.0.0:7",
            "http://d:7",
            0,
        ),
    ],
)
def test_peer_urls_default_to_the_local_hosts_address_in_the_join_list(
    options, listens, advertises, expects, monkeypatch
):
    def look_up(host, port, **_):
        address = "127.0.1.1" if host == "own" else host if "." in host else "203.0.113.2"
        return [(socket.AF_INET, 0, 0, "", (address, port))]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    flags = served(Config(**options)).as_flags()
    assert flags["listen-peer-urls"] == listens
    assert flags["initial-advertise-peer-urls"] == advertises
    assert int(flags["bootstrap-expect"]) == expects


@pytest.mark.parametrize(
    "join", ["203.0.113.1,203.0.113.2", "127.0.0.1:1,127.0.0.1:2", "127.0.0.1"]
)
def test_a_join_list_without_the_local_host_requires_an_explicit_peer_url(join):
    with pytest.raises(ConfigError, match="initial_advertise_peer_urls"):
        served(Config(join=join))


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", OpenError),
        ("[]", OpenError),
        ('{"format": 1}', OpenError),
        ('{"format": 2}', NewerFormatError),
    ],
)
def test_a_corrupt_or_newer_daemon_settings_file_raises_instead_of_giving_defaults(
    tmp_path, text, error
):
    files = Files(str(tmp_path))
    Path(files.home).mkdir()
    Path(files.settings).write_text(text)
    with pytest.raises(error, match=r"settings\.json"):
        remembered(files, Hello("application", "0.5.0"))
