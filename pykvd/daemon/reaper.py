"""Frees the locks, claims and registrations of processes that have ended; see `owned_locks`."""

from __future__ import annotations

import asyncio
import fcntl
import itertools
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.lock_txns import leaving
from pykvd.common.logs import get_logger
from pykvd.common.timer_coalescing import sleep_on_beat
from pykvd.daemon.owned_locks import PREFIX, RECORD
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from google.protobuf.message import Message

    from pykvd.server.member import Server
    from pykvd.store.apply.applier import Applier

#: Seconds between two polls of the files in which processes list their locks.
POLL_S = 0.25
#: While the store has no leases, no lock can be held. The files in which processes list their locks
#: are then checked only at every nth poll, to remove the files of ended processes.
IDLE_POLLS = 20

_log = get_logger("daemon")


async def keep_reaping(server: Server, home: Path) -> None:
    """Keep freeing the locks of processes that have ended, until this task is cancelled."""
    for poll in itertools.count(1):
        await sleep_on_beat(POLL_S)
        node = server._running and server._running.node
        if (node and node.applier.lessor.leases) or poll % IDLE_POLLS == 0:
            await reap(server, home)


async def reap(server: Server, home: Path) -> None:
    """Free the locks of dead processes, and only then remove the files that list them."""
    with suppress(OSError, RpcError):
        for path, records in (await asyncio.to_thread(_of_the_dead, home)).items():
            if not (node := server._running and server._running.node):
                return
            # Commit an empty write first, as a barrier: the dead process's last write may still be
            # in flight, and may grant one of the leases to revoke.
            await node.writes.proposals.execute(Command.TXN, rpc.TxnRequest(), ITSELF)
            if ends := list(_ends(node.applier, records)):
                await asyncio.gather(*(node.writes.proposals.execute(*end, ITSELF) for end in ends))
                _log.info("freed what a process held when it ended", count=len(ends))
            await asyncio.to_thread(path.unlink)


def _of_the_dead(home: Path) -> dict[Path, bytes]:
    found = {}
    for path in (home / name for name in os.listdir(home) if name.startswith(PREFIX)):
        with suppress(OSError), path.open("rb", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            if not (records := file.read()):
                # An empty file of held locks may belong to a process that has just created it and
                # not locked it yet. Remove it while holding its `flock`, so that this process
                # notices the removal and creates another file.
                path.unlink()
            # Skip a file of held locks that was removed after we opened it: its client has closed
            # in an orderly way, so there are no locks to free.
            elif path.exists():
                found[path] = records[: len(records) - len(records) % RECORD.size]
    return found


def _ends(applier: Applier, records: bytes) -> Iterator[tuple[Command, Message]]:
    """Yield the commands that free a dead process's locks, by removing their leases or keys."""
    for lease_id, revision in RECORD.iter_unpack(records):
        lease = applier.lessor.leases.get(lease_id)
        if lease and not revision:
            yield Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease_id)
        elif lease:
            for key in lease.keys:
                if (found := applier.store.index.find(key)) and found[1] == revision:
                    yield Command.TXN, leaving(key, revision)
