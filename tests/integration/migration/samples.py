"""Files that an installed etcd writes, and what its own tools say about them."""

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pykvd.client import Client, txn
from tests.harness import Kind, Server

COMPACTED, NEWEST = 20, 42
REVISIONS = (COMPACTED, 34, 36, NEWEST)
LIVE_KEYS = 29
#: 41 revisions, a compaction, two leases, and seven changes of users and roles.
CHANGES = 51
LISTINGS = (("role", "get", "reader"), ("user", "get", "alice"), ("user", "list"))


@dataclass
class Sample:
    snapshot: Path
    #: The data directory after SIGTERM.
    data: Path
    status: dict[str, Any]
    hash_kv: int
    #: By revision, as JSON without the header.
    keys: dict[int, dict[str, Any]]
    leases: list[str]
    listings: list[str]


def make_sample(kind: Kind, home: Path) -> Sample:
    """Fill an etcd, question it with the `etcdctl` beside it, and stop it."""
    server, snapshot = Server(kind, home), home / "snapshot.db"
    etcdctl, etcdutl = (Path(kind.command[0]).with_name(name) for name in ("etcdctl", "etcdutl"))

    def ask(*words: str | Path) -> str:
        return _run(etcdctl, f"--endpoints={server.endpoint}", "--command-timeout=60s", *words)

    def keys_at(revision: int) -> dict[str, Any]:
        told = json.loads(ask("get", "", "--from-key", f"--rev={revision}", "-wjson"))
        del told["header"]
        return told

    try:
        server.start()
        with Client(server.endpoint, timeout=60) as client:
            _fill(client)
        ask("snapshot", "save", snapshot)
        offline = etcdutl if etcdutl.exists() else etcdctl
        return Sample(
            snapshot,
            server.data,
            status=json.loads(_run(offline, "snapshot", "status", snapshot, "-wjson")),
            hash_kv=json.loads(ask("endpoint", "hashkv", "-wjson"))[0]["HashKV"]["hash"],
            keys={revision: keys_at(revision) for revision in REVISIONS},
            leases=sorted(ask("lease", "list").splitlines()),
            listings=[ask(*words) for words in LISTINGS],
        )
    finally:
        server.stop()


def _run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def _fill(client: Client) -> None:
    """Overwrites, deletions, a compaction, leases, odd values and users; auth stays off."""
    for number in (*range(30), 1, 1, 2):
        client.put(f"app/{number:03}", f"value {number}")
    client.delete("app/020", end="app/025")
    client.compact(COMPACTED, physical=True)
    client.put("app/003", "after the compaction")
    client.put("leased", "v", lease=client.lease(86400))
    client.lease(86400)
    client.put(b"\x01\xff\x00binary", bytes(range(256)))
    client.put("empty", "")
    client.txn().then(txn.put("app/020", "again"), txn.delete("app/004")).commit()
    client.put("large", "x" * 10_000)
    assert client.put("large", "x" * 20_000).revision == NEWEST
    client.auth.add_role("reader")
    client.auth.grant_permission("reader", "read", "app/", prefix=True)
    client.auth.grant_permission("reader", "readwrite", "own")
    for user, role in (("root", "root"), ("alice", "reader")):
        client.auth.add_user(user, f"{user}pw")
        client.auth.grant_role(user, role)
