"""A real etcd writes to, compacts and defragments what pykvd exports."""

import json
from pathlib import Path
from random import Random

import pytest

from pykvd.client import Client, txn
from tests.harness import PYKVD, Server, newest_etcd, running
from tests.integration.migration.load import Load, revision_of, visible
from tests.integration.migration.restoring import etcdctl, etcdutl, restore_etcd
from tests.unit.store.etcdfiles.bolt.invariants import check

pytestmark = pytest.mark.etcd


def use(client: Client, leaves: int) -> None:
    """Compact and write in turn, so that every page of the tree is changed."""
    load = Load(Random(leaves))
    for _ in range(2):
        client.compact(revision_of(client), physical=True)
        for _ in range(20):
            load.step(client, 60, compacts=False)
        client.maintenance.defragment()
        client.delete("", prefix=True)
    client.put("last", "")


#: A branch has room for 123 children, and passes on the last one when it is full.
BOUNDARIES = [*range(122, 127), *range(244, 249), 122 * 123 + 1, 122 * 123 + 2, 123 * 123 + 1]


@pytest.mark.parametrize(
    "leaves",
    [each if each == 124 else pytest.param(each, marks=pytest.mark.long) for each in BOUNDARIES],
)
def test_a_snapshot_served_in_etcds_format_can_be_restored_and_used_by_etcd(
    leaves: int, tmp_path: Path
) -> None:
    file, etcd = tmp_path / "backup.db", Server(newest_etcd()[1], tmp_path)
    with running(PYKVD, ["--snapshot-format=etcd"]) as server, Client(server.endpoint) as ours:
        # One record fills a leaf, and each is overwritten by the next transaction.
        for start in range(0, leaves, 50):
            puts = (txn.put(str(key), bytes(2500)) for key in range(min(50, leaves - start)))
            ours.txn().then(*puts).commit()
        etcdctl("--endpoints", server.endpoint, "snapshot", "save", file)
        check(file.read_bytes()[:-32])
        status = json.loads(etcdutl(etcd.kind, "snapshot", "status", file, "-w", "json"))
        assert status["revision"] == revision_of(ours)
        restore_etcd(file, etcd)
        try:
            etcd.start()
            with Client(etcd.endpoint, timeout=60) as theirs:
                use(theirs, leaves)
                etcd.stop()
                etcd.start()
                use(ours, leaves)
                assert visible(theirs, revision_of(theirs)) == visible(ours, revision_of(ours))
        finally:
            etcd.kill()
