"""The files that 0.6.0 and 0.7.0 wrote (`tests/data/make_directory.py`) open whole."""

import json
import lzma
import time

import pytest

import pykvd
from pykvd.common.levels import HIGHEST
from pykvd.store.datadir.lease_file import host_time
from tests.harness import wait_until
from tests.harness.releases import REPOSITORY
from tests.harness.tarballs import unpack
from tests.integration.daemon.processes import http_get
from tests.integration.pykvctl.runner import run_cli

pytestmark = pytest.mark.quick

TTL, DOWNTIME = 3_000_000_000, 5000


@pytest.fixture(params=["format_4", "format_5"])
def recorded(request):
    return REPOSITORY / "tests" / "data" / request.param


def date_back(file):
    """Let the record of the leases come from another boot, DOWNTIME ago."""
    line, _, records = file.read_bytes().partition(b"\n")
    head = json.loads(line)
    head["time"] = ["another boot", head["time"][1], time.time() - DOWNTIME, host_time().is_synced]
    file.write_bytes(json.dumps(head).encode() + b"\n" + records)


def check_leases_end_with_their_keys(db, keys):
    assert sorted(db.leases()) == sorted(db.get(key).lease for key in keys)
    assert [db.get_text(key) for key in keys] == ["value"] * len(keys)
    for key in keys:
        db.delete(key)
    assert db.leases() == []


def test_a_killed_daemons_directory_from_an_old_release_opens_with_all_its_state(path, recorded):
    unpack(recorded / "directory.tar.xz", path)
    date_back(path / "daemon" / "leases")
    with pykvd.open(path) as db:
        wait_until(lambda: f"feature_level {HIGHEST}\n" in http_get(path, "/metrics"), "the level")
        wait_until(lambda: not db.count("lock/", prefix=True), "the dead holder's lock to end")
        assert db.existing_lease(db.get("stored").lease).info().ttl > TTL - 2 * DOWNTIME
        assert db.existing_lease(db.get("stored").lease).info().ttl <= TTL - DOWNTIME
        assert (db.increment("counter"), db.queue("jobs", inbox=True).get()) == (42, b"job")
        check_leases_end_with_their_keys(db, ["stored", "logged"])


def test_a_snapshot_from_an_old_release_restores_with_its_counters_and_leases(
    path, tmp_path, recorded
):
    file = tmp_path / "snapshot.db"
    file.write_bytes(lzma.decompress((recorded / "snapshot.db.xz").read_bytes()))
    assert run_cli(["snapshot", "restore", str(file), f"--data-dir={path}"], {})[2] == 0
    with pykvd.serve(data_dir=path, port=None) as server, server.client() as db:
        assert db.increment("counter") == 42
        check_leases_end_with_their_keys(db, ["stored"])
