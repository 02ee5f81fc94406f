"""Whatever converts a store names a quota under which it takes writes."""

import re

import pytest

import pykvd
from pykvd.client import put
from tests.harness import ETCD, PYKVD, Server, running
from tests.integration.pykvctl.runner import run_cli

pytestmark = pytest.mark.etcd


def write(server, batches):
    with pykvd.Client(server.endpoint, timeout=60) as client:
        for _ in range(batches):
            client.txn().then(*(put(f"k{n}", bytes(5000)) for n in range(100))).commit()


def ctl(server, command, status=0):
    _, errors, found = run_cli(command.split(), {"ETCDCTL_ENDPOINTS": server.endpoint})
    assert found == status, errors
    return errors.decode()


def quota_in(text):
    return re.findall(r"--quota-backend-bytes=\d+", text)[-1]


@pytest.fixture
def etcd(tmp_path):
    with running(ETCD) as server:
        write(server, 10)
        ctl(server, f"snapshot save {tmp_path}/etcd.db")
        yield server


@pytest.fixture
def ours(tmp_path):
    server = Server(PYKVD, tmp_path)
    yield server
    server.kill()


def test_restoring_or_converting_an_etcd_snapshot_prints_a_quota_flag_with_room_for_writes(
    etcd, ours, tmp_path
):
    quota = quota_in(ctl(etcd, f"snapshot restore {tmp_path}/etcd.db --data-dir={ours.data}"))
    assert quota in ctl(etcd, f"snapshot convert {tmp_path}/etcd.db {tmp_path}/converted.db")
    assert quota in ctl(etcd, f"snapshot save {tmp_path}/saved.db --format=pykvd")
    etcd.stop()
    directories = f"--from-data-dir={etcd.data} --data-dir={tmp_path}/other"
    assert quota in ctl(etcd, f"snapshot restore {directories}")
    ours.flags = (quota,)
    ours.start()
    write(ours, 1)


def test_migrate_from_recommends_a_quota_that_leaves_room_for_writes(etcd, ours, tmp_path):
    ctl(etcd, f"snapshot restore {tmp_path}/etcd.db --data-dir={ours.data}")
    ours.flags = ("--quota-backend-bytes=7500000",)
    ours.start()
    command = f"migrate-from {etcd.endpoint} --until-level"
    assert quota_in(ctl(ours, command))
    write(etcd, 10)
    ours.flags = (quota_in(ctl(ours, command, status=1)),)
    ours.stop()
    ours.start()
    ctl(ours, "alarm disarm")
    assert "quota" not in ctl(ours, command)
    assert quota_in(ctl(ours, f"{command} --data-dir={tmp_path}/other"))
    write(ours, 1)
