"""A directory, its daemon and its callers may each be of another release."""

import json
import os
import shutil
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest

import pykvd
from pykvd.client import EtcdError, put
from pykvd.common.levels import HIGHEST
from pykvd.common.sockets.unix_sockets import short_path
from pykvd.common.version import VERSION
from tests.harness import wait_until
from tests.harness.releases import HIGHEST_LEVELS, RELEASES, REPOSITORY, newest_in_ci, released
from tests.integration.daemon.processes import (
    HOLDER,
    http_get,
    kill,
    output,
    pykvctl,
    python,
    running,
    starts,
)

RECORDED = REPOSITORY / "tests" / "data" / "daemon_1"
SINCE_0_9 = list(RELEASES)[list(RELEASES).index("0.9.0") :]
TTL = 3_000_000_000


@pytest.mark.quick
def test_the_daemon_reads_the_settings_and_stop_time_written_by_release_0_5(path):
    with pykvd.serve(data_dir=path, port=None) as server:
        server.client().put("k", "v", ttl=TTL)
    home = shutil.copytree(RECORDED / "daemon", path / "daemon")
    text = (home / "settings.json").read_text()
    (home / "settings.json").write_text(text.replace(json.loads(text)["directory"], str(path)))
    downtime = time.time() - float((home / "stopped").read_text().split()[1])
    with pykvd.open(path) as db:
        assert db.existing_lease(db.get("k").lease).info().ttl <= TTL - downtime + 5
        with pytest.raises(EtcdError, match="too many operations"):
            db.txn().then(*(put(key, "") for key in "12345678")).commit()


@pytest.mark.parametrize("release", newest_in_ci(SINCE_0_9))
def test_open_replaces_an_older_releases_daemon_and_that_release_can_still_restart_it_later(
    path, tmp_path, release
):
    released(release, tmp_path / "old")
    old = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(tmp_path / "old")}}
    held = f"\npykvd_feature_level {HIGHEST_LEVELS[release]}\n"
    settings = path / "daemon" / "settings.json"
    with running(*python(HOLDER.format({}), path), **old) as user:
        assert user.stdout.readline()
        wait_until(lambda: held in http_get(path, "/metrics"), "the old level")
        with pykvd.open(path) as db:
            db.put("k", "v", ttl=TTL)
            print(file=user.stdin, flush=True)
            assert user.stdout.readline() == "v\n"
            assert (starts(path), json.loads(settings.read_text())["release"]) == (2, VERSION)
            assert held in http_get(path, "/metrics")
        kill(path)
        assert user.communicate("\n")[0] == "v\n"
    assert (starts(path), json.loads(settings.read_text())["release"]) == (3, release)


def test_a_store_of_release_0_5_upgrades_to_the_highest_feature_level_with_its_data(path, tmp_path):
    released("0.5.0", tmp_path / "old")
    old = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(tmp_path / "old")}}
    code = "db = pykvd.open(path); db.put('n', '41', ttl=600); db.queue('q').put('a')"
    output(*python(f"{code}; db.queue('q').put('b'); db.wait_stopped()", path), **old)
    with pykvd.open(path) as db:
        wait_until(lambda: f"feature_level {HIGHEST}" in http_get(path, "/metrics"), "the level")
        assert (db.increment("n"), [db.get("n").lease]) == (42, db.leases())
        assert [db.queue("q", inbox=True).get() for _ in "ab"] == [b"a", b"b"]
    db.wait_stopped()
    code = "try: pykvd.open(path)\nexcept pykvd.OpenError as error: print(error)"
    assert "written by a newer pykvd" in output(*python(code, path), **old)


@pytest.mark.parametrize(
    ("release", "is_tool"), [("0.9.0", False), ("0.9.0", True), (VERSION, False)]
)
def test_open_starts_its_own_daemon_if_a_daemon_of_another_release_reports_a_failed_start(
    path, release, is_tool
):
    """A stand-in for a daemon that fails, as one of an older release does at a higher level."""
    answer = {"failed": "written by a newer pykvd", "release": release}
    (path / "daemon").mkdir(parents=True)
    (path / "daemon" / "pid").touch()

    def fail():
        with listener, listener.accept()[0] as caller:
            caller.recv(1 << 16)
            caller.sendall(json.dumps(answer).encode() + b"\n")

    listener = socket.socket(socket.AF_UNIX)
    with short_path(str(path / "daemon" / "control")) as address:
        listener.bind(address)
    listener.listen()
    listener.settimeout(30)
    refused = pytest.raises(pykvd.OpenError, match="newer pykvd")
    with ThreadPoolExecutor() as pool, refused if release == VERSION else nullcontext():
        pool.submit(fail)
        if is_tool:
            assert pykvctl(f"--endpoints={path}", "put", "k", "v").stdout == "OK\n"
        else:
            with pykvd.open(path) as db:
                db.put("k", "v")
