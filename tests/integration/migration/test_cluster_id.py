"""The term begins again after a move or a restore, so the cluster must not have its old id."""

import shutil

import pytest

from pykvd.offline.migration_start import restore_for_migration
from pykvd.offline.restore import Target, restore
from tests.harness import PYKVD, Client, methods, newest_etcd, running


def move(server, way):
    """Replace the server's data with a restored copy, with the same URLs and token."""
    file, old = server.home / "snapshot.db", server.home / "old"
    with Client(server.endpoint) as client:
        file.write_bytes(b"".join(each.blob for each in client.snapshot()))
    server.stop()
    server.data.rename(old)
    peer = f"http://127.0.0.1:{server.peer_port}"
    target = Target(
        data_dir=server.data, initial_cluster=f"default={peer}", initial_advertise_peer_urls=peer
    )
    if way == "migrate-from":
        restore_for_migration(file, target, lambda *_, **__: None, lambda *_: None)
    else:
        restore(old if way == "directory" else file, target)
    shutil.rmtree(old)
    server.kind = PYKVD
    server.start()


def id_of(server):
    with Client(server.endpoint) as client:
        return client.call(methods.STATUS).header.cluster_id


@pytest.mark.etcd
@pytest.mark.parametrize("way", ["directory", "snapshot", "migrate-from"])
def test_a_migration_from_etcd_gets_a_new_cluster_id(way):
    with running(newest_etcd()[1]) as server:
        before = id_of(server)
        move(server, way)
        assert id_of(server) != before


def test_each_successive_restore_gets_a_new_cluster_id():
    with running(PYKVD) as server:
        ids = {id_of(server)}
        for _ in range(2):
            move(server, "snapshot")
            ids.add(id_of(server))
    assert len(ids) == 3
