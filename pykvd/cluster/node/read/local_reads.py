"""Decides when a request may read this member's state, and delays the request until then."""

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
"""Performs a read: returns the response, or None if it will respond later by itself."""


class LocalReads:
    """Runs reads once this member's state is recent enough for them (Raft thesis 6.4)."""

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
        """Whether local reads are linearizable at once, because this member leads alone.

        A cluster of several needs a ReadIndex round instead.
        """
        local = self._local
        return local.alone and local.leader == local.member_id and not local.stopping

    @property
    def is_caught_up(self) -> bool:
        """Whether this member has applied every entry that it knows to be committed."""
        return self._committer.index >= self._raft.commit

    def read(self, responder: Responder, read: Read) -> bytes | None:
        """Run a linearizable read and return its response, or None if the read has to wait.

        A read that waits sends its response to `responder` later.
        """
        if self.can_read:
            return read()
        self.read_later(responder, read)
        return None

    def read_later(self, responder: Responder, read: Read) -> None:
        """Run a linearizable read after a ReadIndex round, and send `responder` the result."""
        if self._local.stopping:
            raise Failure.STOPPED.error()
        self.queue.add(self._now() + self._timeout, responder, read)

    async def read_barrier(self) -> None:
        """Wait until a read of this member's state is linearizable. Raises RpcError."""
        if not self.can_read:
            responder = FutureResponder()
            self.read_later(responder, lambda: b"")
            await responder.wait()

    @property
    def is_between_writes(self) -> bool:
        """Whether no entry is half applied."""
        return not (self._store.suspended or self._committer.paused)

    def between_writes(self, responder: Responder, read: Read) -> bytes | None:
        """Run a read at a moment when no entry is half applied.

        This is for state without old versions: the index, the keys of leases and the revision
        times. While an entry is half applied it returns None, and `responder` gets the response
        after that entry.
        """
        if self.is_between_writes:
            return read()
        if self._local.stopping:
            raise Failure.STOPPED.error()
        self._applying.after_entry(
            lambda: run_read(responder, lambda: self.between_writes(responder, read))
        )
        return None
