"""A restore replaces no data that are in use, or that it was not asked to replace."""

import fcntl
import os

import pytest

import pykvd
from pykvd.daemon.protocol import Files
from pykvd.offline import application
from pykvd.offline.restore import RestoreError, Target, restore
from tests.harness.files import contents


@pytest.fixture
def files(tmp_path, old):
    """Of a directory of `pykvd.open`."""
    made = Files(str(tmp_path / "app"))
    restore(old.file, Target(data_dir=tmp_path / "app"))
    os.mkdir(made.home)
    with open(made.lock, "w"):
        return made


@pytest.fixture
def refused(tmp_path, old):
    def refused(text, replaces=True):
        before = contents(tmp_path)
        with pytest.raises(RestoreError, match=text):
            restore(old.file, Target(data_dir=tmp_path / "app", replaces=replaces))
        assert contents(tmp_path) == before

    return refused


def test_restore_over_existing_data_is_refused_without_the_replace_flag(files, refused):
    refused("--replace sets its data aside", replaces=False)


def test_restore_is_refused_while_the_directorys_daemon_runs(files, refused, monkeypatch):
    monkeypatch.setattr(application, "STOP_S", 0.05)
    with open(files.lock) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        refused("is open: stop its application first")


def test_restore_into_another_users_directory_is_refused(files, refused, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    refused("cannot restore into .*: it belongs to user")


@pytest.mark.parametrize(("settings", "text"), [("{", "is damaged"), ('{"format": 99}', "99")])
def test_restore_is_refused_if_the_daemon_settings_file_is_corrupt_or_of_a_newer_format(
    files, refused, settings, text
):
    with open(files.settings, "w") as file:
        file.write(settings)
    refused(f"cannot restore into .*{text}")


def test_restore_is_refused_while_a_server_uses_the_directory(tmp_path, old):
    with pykvd.serve(data_dir=tmp_path, port=None) as server:
        with pytest.raises(RestoreError, match="stop its server first"):
            restore(old.file, Target(data_dir=tmp_path, replaces=True))
        assert os.listdir(tmp_path) == ["member"]
        assert server.client().put("k", "v").revision == 2
