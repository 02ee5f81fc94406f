"""When a request may read this member's state."""

import asyncio
from collections.abc import Callable

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.read.large_writes import LargeWrites
from pykvd.cluster.node.read.reads import ReadQueue, run_read
from pykvd.cluster.node.responder import FutureResponder, Responder
from pykvd.cluster.node.write.apply_queue import ApplyQueue
from pykvd.common.etcd.errors import Failure
from pykvd.net.transport.scheduler import Scheduler
from pykvd.store.apply.applier import Applier
from pykvd.store.datadir.committer import Committer

Read = Callable[[], bytes | None]
"""Returns the response, or None if it answers later itself."""


class LocalReads:
    """Runs reads once local state is recent enough (thesis 6.4)."""

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        peers: Peers,
        applier: Applier,
        committer: Committer,
        applying: ApplyQueue,
        scheduler: Scheduler,
    ) -> None:
        self.queue = ReadQueue(driver.raft, driver.process_soon, scheduler)
        self.large_writes = LargeWrites(local, driver.raft, peers, applier, self.queue, applying)
        self._local = local
        self._raft = driver.raft
        self._applying = applying
        self._store = applier.store
        self._committer = committer
        self._timeout = local.config.request_timeout
        self._now = asyncio.get_running_loop().time

    @property
    def can_read(self) -> bool:
        """Whether reads of local state are linearizable: this member is the only voter.

        A cluster of several needs a ReadIndex round instead.
        """
        local = self._local
        return local.alone and local.leader == local.member_id and not local.stopping

    @property
    def is_caught_up(self) -> bool:
        """Whether every entry is applied that this member knows to be committed."""
        return self._committer.index >= self._raft.commit

    def read(self, responder: Responder, read: Read) -> bytes | None:
        """Run a linearizable read; if it has to wait, returns None and answers the responder."""
        if self.can_read:
            return read()
        self.read_later(responder, read)
        return None

    def read_later(self, responder: Responder, read: Read) -> None:
        """Answer a linearizable read after a ReadIndex round."""
        if self._local.stopping:
            raise Failure.STOPPED.error()
        self.queue.add(self._now() + self._timeout, responder, read)

    async def read_barrier(self) -> None:
        """Wait until local state is linearizable. Raises RpcError."""
        if not self.can_read:
            responder = FutureResponder()
            self.read_later(responder, lambda: b"")
            await responder.wait()

    def between_writes(self, responder: Responder, read: Read) -> bytes | None:
        """Run a read of the index, the keys of leases or the timeline, which have no past.

        While an entry is half applied it returns None, and the responder is answered after that.
        """
        if not (self._store.suspended or self._committer.paused):
            return read()
        if self._local.stopping:
            raise Failure.STOPPED.error()
        self._applying.after_entry(
            lambda: run_read(responder, lambda: self.between_writes(responder, read))
        )
        return None
