"""A Config cannot drop a directory's protections by omission, or open it to any host."""

import json
import pickle
import re
import shutil
import warnings
from dataclasses import replace

import pytest

from pykvd import Config
from pykvd.common.files.pinned_paths import Pins
from pykvd.common.version import VERSION
from pykvd.config import ConfigError
from pykvd.daemon.protocol import Files, Hello, OpenError
from pykvd.daemon.settings import protected_settings, remember, remembered

BACKUPS = {"backup_to": "s3://b/p", "backup_keep": "365d", "backup_key_file": "/k", "backup_lag": 9}
TLS = {"cert_file": "/c", "key_file": "/k", "client_cert_auth": True, "require_auth": True}
HISTORY = {"auto_compaction_retention": "100", "auto_compaction_mode": "revision"}
PEERS = {"peer_cert_file": "/c", "peer_key_file": "/k", "peer_trusted_ca_file": "/ca"}


@pytest.fixture
def opened(tmp_path):
    """Gives the settings and warnings of an `open` in a directory that remembers `last`."""
    files = Files(str(tmp_path / "app"))
    (tmp_path / "app" / "daemon").mkdir(parents=True)

    def open_with(last, config, *, is_copy=False, is_moved=False):
        remember(files, last, Pins())
        place = shutil.copytree(files.directory, tmp_path / "copy") if is_copy else files.directory
        if is_moved:
            place = shutil.move(place, tmp_path / "moved")
        with warnings.catch_warnings(record=True, action="always") as caught:
            settings = protected_settings(Files(str(place)), config)
        return settings, [str(each.message) for each in caught]

    return open_with


@pytest.mark.parametrize("last", [BACKUPS, TLS, HISTORY, PEERS])
@pytest.mark.parametrize(
    "config", [Config(log_level="debug"), replace(Config(), log_level="debug")]
)
def test_protections_that_a_config_omits_are_kept_with_a_warning(opened, last, config):
    settings, (warning, other) = opened(last | {"max_txn_ops": 7}, config)
    assert "loses its max_txn_ops, which" in other
    assert settings == last | {"log_level": "debug"}
    assert f"keeps its {', '.join(sorted(last))}, which" in warning


@pytest.mark.parametrize(
    ("last", "config", "settings"),
    [
        (BACKUPS, Config(**BACKUPS), BACKUPS),
        (BACKUPS, Config(backup_to=""), {}),
        (BACKUPS, pickle.loads(pickle.dumps(Config(backup_to=""))), {}),
        (BACKUPS, replace(Config(backup_to="s3://b/p"), backup_to=""), {}),
        (TLS, Config(cert_file="", client_cert_auth=False, require_auth=False), {}),
        ({"auto_tls": True}, Config(cert_file="/c"), {"cert_file": "/c"}),
        (HISTORY, Config(auto_compaction_retention=""), {}),
        ({"max_txn_ops": 7}, Config(max_txn_ops=128), {}),
    ],
)
def test_an_explicit_value_replaces_a_protection_without_a_warning(opened, last, config, settings):
    assert opened(last, config) == (settings, [])


@pytest.mark.parametrize(
    ("last", "options", "settings", "lost"),
    [
        (HISTORY, {"auto_compaction_mode": "periodic"}, {}, "retention"),
        (
            {"auto_compaction_retention": "24"},
            {"auto_compaction_mode": "revision"},
            {"auto_compaction_mode": "revision"},
            "retention",
        ),
        (HISTORY, {"auto_compaction_retention": "24"}, {"auto_compaction_retention": "24"}, "mode"),
    ],
)
def test_a_retention_never_changes_its_unit(opened, last, options, settings, lost):
    found, (warning,) = opened(last, Config(**options))
    assert found == settings
    assert f"loses its auto_compaction_{lost}, which" in warning


@pytest.mark.parametrize("retention", ["0", "100"])
def test_a_retention_is_kept_if_the_named_mode_gives_it_the_same_meaning(opened, retention):
    last = HISTORY if retention == "100" else {"auto_compaction_retention": "0"}
    settings, _ = opened(last, Config(auto_compaction_mode="revision"))
    assert settings == HISTORY | {"auto_compaction_retention": retention}


def test_a_directory_that_must_not_compact_early_remembers_that(opened):
    settings, _ = opened({}, Config(early_compaction=False))
    assert opened(settings, Config())[0] == {"early_compaction": False}


def test_a_config_that_names_only_the_archive_keeps_its_retention_and_key(opened):
    settings, _ = opened(BACKUPS, Config(backup_to="s3://b/p"))
    assert settings.keys() == {"backup_to", "backup_keep", "backup_key_file"}


def test_a_copy_neither_uses_nor_drops_the_archive_of_its_original_unasked(opened):
    with pytest.raises(OpenError, match=r'copy: it was copied or moved .* backup_to=""'):
        opened(BACKUPS, Config(log_level="debug"), is_copy=True)


@pytest.mark.parametrize(
    ("archive", "backups"),
    [
        ("", {}),
        ("s3://b/q", {"backup_to": "s3://b/q", "backup_keep": "365d", "backup_key_file": "/k"}),
    ],
)
def test_a_copy_that_names_its_archive_keeps_the_other_protections(opened, archive, backups):
    last = BACKUPS | TLS | HISTORY
    settings, (warning, *_) = opened(last, Config(backup_to=archive), is_copy=True)
    assert settings == backups | TLS | HISTORY
    assert "require_auth" in warning


def test_a_copy_keeps_its_protections_but_not_the_port_or_cluster_of_its_original(opened):
    place = {"listen_client_urls": ["https://a:1"], "join": ["a", "b"], "wal_dir": "/wal"}
    assert opened(place | TLS, Config(), is_copy=True)[0] == TLS


def test_a_copy_without_protections_opens_with_any_config_and_no_warning(opened):
    assert opened({"listen_client_urls": ["http://a:1"]}, Config(), is_copy=True) == ({}, [])


def test_a_copy_uses_its_own_copies_of_certificates(opened, tmp_path):
    last = {"cert_file": f"{tmp_path}/app/c", "wal_dir": "/wal"}
    assert opened(last, Config(), is_copy=True)[0] == {"cert_file": f"{tmp_path}/copy/c"}


def test_a_directory_that_was_moved_with_its_log_keeps_its_archive(opened, tmp_path):
    last = BACKUPS | {"wal_dir": f"{tmp_path}/old-log"}
    settings, _ = opened(last, Config(wal_dir="/new-log"), is_moved=True)
    assert settings == BACKUPS | {"wal_dir": "/new-log"}


def test_a_directory_that_was_moved_with_its_archive_must_name_the_new_place(opened, tmp_path):
    with pytest.raises(OpenError, match="it was copied or moved"):
        opened({"backup_to": f"{tmp_path}/old-archive"}, Config(), is_moved=True)


def test_a_copy_at_the_path_of_its_original_must_name_its_archive_too(opened, tmp_path):
    opened(BACKUPS, Config())
    app = tmp_path / "app"
    shutil.copytree(app.rename(tmp_path / "original"), app)
    with pytest.raises(OpenError, match="it was copied or moved"):
        protected_settings(Files(str(app)), Config())
    # A restored volume looks the same: its application opens it as it always has.
    assert protected_settings(Files(str(app)), Config(**BACKUPS)) == BACKUPS
    assert remembered(Files(str(app)), Hello("application", VERSION)) == BACKUPS


@pytest.mark.parametrize("has_inode", [True, False])
def test_neither_a_new_device_number_nor_a_record_without_an_inode_makes_a_copy(
    opened, tmp_path, has_inode
):
    opened(BACKUPS, Config())
    file = tmp_path / "app" / "daemon" / "settings.json"
    record = json.loads(file.read_text())
    device, number = record.pop("inode")
    file.write_text(json.dumps(record | ({"inode": [device + 1, number]} if has_inode else {})))
    with pytest.warns(RuntimeWarning, match="keeps its backup_"):
        assert protected_settings(Files(str(tmp_path / "app")), Config()) == BACKUPS


@pytest.mark.parametrize("content", ["{", '{"format": 99}'])
def test_unreadable_settings_are_refused_also_with_a_config(opened, tmp_path, content):
    opened(BACKUPS, Config())
    (tmp_path / "app" / "daemon" / "settings.json").write_text(content)
    with pytest.raises(OpenError, match=r"settings\.json"):
        protected_settings(Files(str(tmp_path / "app")), Config())


def test_naming_a_default_does_not_make_a_config_differ():
    assert len({Config(backup_to=""), Config()}) == 1


@pytest.mark.parametrize(
    ("options", "pasted"),
    [
        ({"join": "10.0.0.1,b:7"}, "http://10.0.0.1:2380,http://b:7"),
        ({"join": "127.0.0.1,http://a:1,b"}, "http://127.0.0.1:2380,http://b:2380,http://a:1"),
        ({"join": "a,b", "peer_auto_tls": True}, "https://a:2380,https://b:2380"),
        ({"join": "a,b", "peer_trusted_ca_file": "/ca"}, "http://a:2380,http://b:2380"),
    ],
)
def test_join_without_a_check_of_peers_is_refused_with_a_list_that_works(opened, options, pasted):
    with pytest.raises(ConfigError, match="any host that reaches the peer port") as refusal:
        opened({}, Config(**options))
    (offered,) = re.findall(r'join="(.*)"', str(refusal.value))
    assert set(offered.split(",")) == set(pasted.split(","))
    assert opened({}, Config(**options | {"join": offered}))[0]["join"]


@pytest.mark.parametrize(
    ("last", "options"),
    [
        ({}, {"join": "127.0.0.1:1,[::1]:2,localhost:3"}),
        ({}, {"join": "_etcd-server._tcp.example.com"}),
        ({}, {"join": "a,b", **PEERS}),
        (PEERS, {"join": "a,b"}),
    ],
)
def test_join_needs_no_scheme_on_loopback_or_if_peers_are_checked(opened, last, options):
    assert opened(last, Config(**options))[0]["join"]
