"""Finds the leases in which members differ, before the feature level rises from 4.

A *bound* lease ends with its last key; an *ordinary* lease does not. `migrate-from` of 0.6.0 stored
bound leases as ordinary ones. Members that restarted then kept such a lease, and the others ended
it. So a lease that only some members have as ordinary is really bound, and the command that raises
the level says so to all.

Leases come and go, so the members compare them as of one entry of the log: a LEVEL command with a
random *comparison id* in its field `mark`.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from struct import pack, unpack

from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.raft import ProposalDropped
from pykvd.store.lessor import Lessor

#: The peer call that fetches the ids of a member's ordinary leases, which all members noted at the
#: same log entry. Ordinary leases are etcd's usual kind; pykvd's "bound" leases also end when their
#: last key is deleted.
ORDINARY_LEASES = "ordinary-leases"

_log = get_logger("level")


class LeaseComparison:
    """Compares the leases of all members as leader, and reports this member's to the leader.

    `append` puts a command into the log; `done` gets the ids of the disputed leases.
    """

    def __init__(
        self,
        local: LocalMember,
        peers: Peers,
        lessor: Lessor,
        append: Callable[[LevelRequest], None],
        done: Callable[[list[int]], None],
    ) -> None:
        self._local = local
        self._peers = peers
        self._lessor = lessor
        self._append = append
        self._done = done
        self._task: asyncio.Task[None] | None = None
        self._repeats = Repeats()
        #: The ids of this member's ordinary (not key-bound) leases, packed as bytes, under the id
        #: of the leader's last request to compare the members' leases.
        self._noted: dict[bytes, bytes] = {}
        peers.serve(ORDINARY_LEASES, self._respond)

    def note(self, comparison_id: int) -> None:
        """Note the ids of this member's ordinary leases, which the leader compares across members.

        An ordinary lease, unlike a bound one, does not end when its last key is deleted.
        """
        ids = [each.id for each in self._lessor.leases.values() if not each.bound]
        self._noted = {comparison_id.to_bytes(8): pack(f">{len(ids)}q", *ids)}

    async def _respond(self, comparison_id: bytes) -> bytes:
        config = self._local.config
        with suppress(TimeoutError):
            async with asyncio.timeout(config.election_timeout * 2):
                while comparison_id not in self._noted:  # noqa: ASYNC110 - once in a cluster's life
                    await asyncio.sleep(config.heartbeat_interval)
                return self._noted.pop(comparison_id)
        raise RpcError(Code.FAILED_PRECONDITION, "pykvd: it has not applied the newest entries")

    def start(self) -> None:
        """As leader, start comparing the members' leases, unless a comparison is under way."""
        if not self._local.stopping and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._compare())

    def stop(self) -> None:
        """Cancel the lease comparison that is under way, if any."""
        if self._task:
            self._task.cancel()

    async def _compare(self) -> None:
        local = self._local
        config = self._local.config
        members = sorted(local.membership.members)
        comparison_id = local.machine.rng.getrandbits(63) + 1
        try:
            self._append(LevelRequest(level=local.level, mark=comparison_id))
        except ProposalDropped:
            return
        responses = []
        for member in members:
            try:
                ids = await self._peers.call(
                    member, ORDINARY_LEASES, comparison_id.to_bytes(8), config.request_timeout
                )
            except RpcError as error:
                if self._repeats.wants(error.message):
                    text = "the feature level waits for a member to name its leases"
                    _log.warn(text, member=self._peers.name_of(member), error=error.message)
                await asyncio.sleep(config.election_timeout)
                return
            responses.append(set(unpack(f">{len(ids) // 8}q", ids)))
        if members == sorted(local.membership.members):
            disputed = sorted(set.union(*responses) - set.intersection(*responses))
            if disputed:
                _log.warn("members differ in leases; making them equal", leases=len(disputed))
            self._done(disputed)
