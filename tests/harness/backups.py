"""Backups of one server that differ in one thing each, and restores of them."""

from pathlib import Path

import pykvd
from pykvd import backup
from pykvd.offline.convert import convert_snapshot
from tests.harness.ports import free_port

BUMPS = {"bumped": 1000, "bumped further": 2000}
#: Each name stands for other data than all other names do.
SNAPSHOTS = (
    "snapshot",
    "other users",
    "other leases",
    "other quotas",
    "other compaction",
    "later",
    "another cluster",
    "etcd",
    "later etcd",
)
MOMENTS = ("backup", "later backup")
STARTS = (*SNAPSHOTS, *BUMPS, *MOMENTS)


class Backups:
    """The files in `home`. The saved member had `peer_url`, and the default token."""

    def __init__(self, home: Path, peer_url: str, *, hold_level: bool = False) -> None:
        self.home = home
        self.archive = home / "archive"
        self.revisions = {}
        options = {
            "initial_advertise_peer_urls": peer_url,
            "initial_cluster": f"default={peer_url}",
            "listen_peer_urls": f"http://127.0.0.1:{free_port()}",
            "bcrypt_cost": 4,
            "hold_level": hold_level,
        }
        ours = pykvd.Config(**options, data_dir=str(home / "ours"), backup_to=str(self.archive))
        with pykvd.serve(ours, port=None) as server, server.client() as client:
            self._save_changes(client)
        theirs = pykvd.Config(**options, data_dir=str(home / "theirs"))
        with pykvd.serve(theirs, port=None) as server, server.client() as client:
            _write(client, "another value")
            self._save(client, "another cluster")

    def _save_changes(self, client) -> None:
        self.revisions["backup"] = _write(client, "monday")
        self._save(client, "snapshot")
        # None of these changes has a revision. Each is undone, as far as it can be.
        lease = client.lease(3600)
        self._save(client, "other leases")
        lease.revoke()
        client.quotas.set("key", max_keys=100)
        self._save(client, "other quotas")
        client.quotas.delete("key")
        client.auth.add_user("bob", "password")
        self._save(client, "other users")
        client.compact(self.revisions["backup"], physical=True)
        self._save(client, "other compaction")
        self._convert("other compaction", "etcd")
        self.revisions["later backup"] = _write(client, "tuesday")
        self._save(client, "later")
        self._convert("later", "etcd, written later")
        client.compact(self.revisions["later backup"], physical=True)
        self._save(client, "later, compacted")
        self._convert("later, compacted", "later etcd")

    def _save(self, client, name: str) -> None:
        client.maintenance.save_snapshot(self.home / name)

    def _convert(self, source: str, name: str) -> None:
        convert_snapshot(self.home / source, self.home / name, lambda *_: None)

    def restore(self, start: str, target: backup.Target) -> None:
        """Make a member's directory from one of `STARTS`."""
        if start in MOMENTS:
            backup.restore(self.archive, target, revision=self.revisions[start], later_auth=True)
        elif start in BUMPS:
            backup.restore_snapshot(self.home / "snapshot", target, bump_revision=BUMPS[start])
        else:
            backup.restore_snapshot(self.home / start, target)


def _write(client, value: str) -> int:
    for number in range(10):
        client.put(f"key{number % 7}", value)
    return client.maintenance.status().revision
