"""A lone server without data does not start beside an archive that has its keys."""

import os
import re
import shlex
import shutil
import subprocess
import sys

import pytest

import pykvd
import pykvd.backup
from pykvd.server.forming.initial_cluster import BootstrapError
from pykvd.store.archive import StoreError
from pykvd.store.archive.objects import Archive
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture
def serve(tmp_path):
    def start(**options):
        config = pykvd.Config(backup_to=str(tmp_path / "archive"), **options)
        return pykvd.serve(config, data_dir=tmp_path / "data", port=None)

    return start


@pytest.fixture
def _lost(serve, tmp_path):
    with serve() as server, server.client() as client:
        client.put("key", "value")
    shutil.rmtree(tmp_path / "data")


def follow_advice(serve, command):
    with pytest.raises(BootstrapError, match="has no data, but --backup-to has backups") as error:
        serve().start()
    (words,) = re.findall(f"`pykvctl (backup {command} [^`]*)`", str(error.value))
    assert run_cli(shlex.split(words), {})[2] == 0


@pytest.mark.usefixtures("_lost")
def test_the_start_is_refused_until_the_advised_restore_also_after_a_second_loss(serve, tmp_path):
    for _ in range(2):
        follow_advice(serve, "restore")
        with serve() as server, server.client() as client:
            assert client.get_text("key") == "value"
        shutil.rmtree(tmp_path / "data")


@pytest.mark.usefixtures("_lost")
def test_after_the_advised_retirement_the_server_starts_empty_and_no_loss_is_reported(
    serve, tmp_path
):
    (old,) = pykvd.backup.list(tmp_path / "archive")
    follow_advice(serve, "retire")
    with serve() as server, server.client() as client:
        assert client.get("key") is None
        client.put("new", "value")
    assert pykvd.backup.verify(tmp_path / "archive").problems == ()
    assert [each.key for each in pykvd.backup.read(tmp_path / "archive")[1]] == [b"new"]
    assert old in pykvd.backup.list(tmp_path / "archive")


def test_backups_of_a_server_that_never_had_keys_do_not_count(serve, tmp_path):
    for _ in range(2):
        with serve() as server, server.client() as client:
            assert client.get("key") is None
        shutil.rmtree(tmp_path / "data")


@pytest.mark.usefixtures("_lost")
def test_backups_of_a_server_with_another_cluster_id_do_not_count(serve):
    with serve(initial_cluster_token="another") as server, server.client() as client:
        assert client.get("key") is None


@pytest.mark.usefixtures("_lost")
def test_a_server_says_that_it_waits_for_a_slow_listing(serve, monkeypatch, caplog):
    def slow(*arguments):
        assert "waiting for the listing of --backup-to" in caplog.text
        return catalog(*arguments)

    catalog = Archive.catalog
    caplog.set_level("INFO", "pykvd.bootstrap")
    monkeypatch.setattr(Archive, "catalog", slow)
    with pytest.raises(BootstrapError, match=r"has backups .* own --initial-cluster-token"):
        serve().start()


def test_only_a_server_with_data_starts_if_its_archive_cannot_be_listed(
    serve, monkeypatch, tmp_path
):
    def fail(*_, **__):
        raise StoreError("out of reach")

    monkeypatch.setattr(Archive, "catalog", fail)
    with pytest.raises(BootstrapError, match=r"out of reach; way out: .*--initial-cluster-token"):
        serve().start()
    with pykvd.serve(data_dir=tmp_path / "data", port=None) as server, server.client() as client:
        client.put("key", "value")
    with pytest.warns(RuntimeWarning), serve() as server, server.client() as client:
        assert client.get_text("key") == "value"


@pytest.mark.parametrize("below", ["", "pykvd"])
@pytest.mark.parametrize(
    "start",
    [
        "pykvd.backup.restore(place, pykvd.backup.Target(data_dir=data), if_missing=True)",
        "with pykvd.serve(pykvd.Config(backup_to=place), data_dir=data, port=None): pass",
    ],
    ids=["if_missing", "server"],
)
def test_a_bare_mount_point_is_no_empty_archive_unless_the_user_may_write_there(
    tmp_path, start, below
):
    program = f"""
import pathlib, pykvd.backup
data, place = pathlib.Path({str(tmp_path / "data")!r}), {str(tmp_path / "share" / below)!r}
try:
    {start}
except Exception as error:
    print(error)
"""
    like_a_user = ["setpriv", "--bounding-set=-dac_override"] if os.getuid() == 0 else []
    words = [*like_a_user, sys.executable, "-c", program]
    (tmp_path / "share").mkdir(0o555)
    assert "share is not writable" in subprocess.check_output(words, text=True)
    (tmp_path / "share").chmod(0o755)
    assert subprocess.check_output(words, text=True) == ""
