"""Keeps linearizable reads going while a cluster applies a large write (ADR 15).

A member *shows* a write when it makes the write's revision visible to clients. A read may be served
from the revision before a committed write as long as no member has shown that write. So the leader
shows a large write first: the others make their changes at the same time, and then wait until the
leader has the revision. While the leader of the entry's own term does not have it, no member has,
and confirmed reads need not wait for their index.

A committed membership change behind the write ends this, on the leader first: no member may
campaign before it has applied the change, so none must wait for a leader then.
"""

import asyncio
from struct import Struct

from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.read.reads import ReadQueue
from pykvd.cluster.node.write.apply_queue import ApplyQueue
from pykvd.common import memory
from pykvd.common.etcd.errors import RpcError
from pykvd.raft import RawNode, Role
from pykvd.store.apply.applier import Applier

#: The peer call by which a follower learns whether the leader has made a large write visible to
#: clients yet. It returns the leader's revision, and the term in which the leader guarantees to do
#: so before any other member.
REVISION = "revision"
_RESPONSE = Struct(">Qq")
#: Seconds between two calls in which a follower asks the leader for its revision.
POLL_S = 0.01


class LargeWrites:
    """Hides a large write on a follower until the leader exposes it, and serves reads meanwhile."""

    def __init__(
        self,
        local: LocalMember,
        raft: RawNode,
        peers: Peers,
        applier: Applier,
        reads: ReadQueue,
        applying: ApplyQueue,
    ) -> None:
        self._local = local
        self._raft = raft
        self._peers = peers
        self._applier = applier
        self._store = applier.store
        self._reads = reads
        self._applying = applying
        #: The highest revision that another member is known to have made visible to clients.
        self._shown = 0
        self._following: asyncio.Task[None] | None = None
        peers.serve(REVISION, self._respond)

    @property
    def _first_in_term(self) -> int:
        """The term in which this member, as leader, makes large writes visible first; else 0."""
        raft = self._raft
        leads = raft.role is Role.LEADER and not raft.has_unapplied_conf_change()
        return raft.term if leads else 0

    async def _respond(self, _payload: bytes) -> bytes:
        return _RESPONSE.pack(self._first_in_term, self._store.revision)

    @property
    def _is_free(self) -> bool:
        raft = self._raft
        # A leader makes a large write visible without waiting for any other member: after the
        # election, the previous leader can no longer serve linearizable reads.
        if raft.role is Role.LEADER or self._shown > self._store.revision:
            return True
        return raft.has_unapplied_conf_change()

    def may_show(self) -> bool:
        """Return whether clients may see a large write's result yet; if not, pause applying."""
        if not self._is_free:
            self._applying.block()
        return self._is_free

    def unblock_reads(self) -> None:
        """While a large write waits to become visible, serve reads from before it if that is safe.

        Call it after each loop iteration that paused a write.
        """
        if not self._applier.in_large_write:
            return
        if self._first_in_term == self._applying.term:
            self._reads.run_early(self._reads.confirmed)
        if self._is_free:
            self._applying.unblock()
        elif self._following is None:
            self._following = memory.vital(asyncio.create_task(self._follow()))

    async def _follow(self) -> None:
        try:
            while self._applier.in_large_write and not self._is_free:
                await self._ask_leader()
                if not self._is_free:
                    await asyncio.sleep(POLL_S)
        finally:
            self._following = None
        self.unblock_reads()

    async def _ask_leader(self) -> None:
        local = self._local
        if not local.leader or local.is_leader:
            return
        # Note which reads are waiting before asking the leader for its revision: the response is
        # recent enough only for reads that began before the leader sent it.
        reads = self._reads.confirmed
        before = self._store.revision
        term = self._applying.term
        try:
            response = await self._peers.call(
                local.leader, REVISION, b"", local.config.election_timeout
            )
        except RpcError:
            return
        first_in_term, revision = _RESPONSE.unpack(response)
        self._shown = max(self._shown, revision)
        if revision <= before and first_in_term == term == self._raft.term:
            self._reads.run_early(reads)

    def stop(self) -> None:
        """Stop polling the leader for its revision."""
        if self._following:
            self._following.cancel()
