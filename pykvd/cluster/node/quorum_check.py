"""Finds out which members can write now, to check that a membership change keeps a majority."""

import asyncio
import json
from collections.abc import Callable
from functools import partial

from pykvd.cluster.autopilot.changes import judge
from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.leader.leadership import REPORT
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.store.membership import MemberChange

#: Seconds that a member has to show that it can write, unless the election timeout is longer.
PROBE_S = 2.0
POLL_S = 0.01


class QuorumCheck:
    """Checks before a membership change that a majority of the members can write to their logs.

    It gives `judge` its facts, and waits only for members on which the verdict depends.
    """

    def __init__(self, local: LocalMember, driver: RaftDriver, peers: Peers) -> None:
        self._local = local
        self._driver = driver
        self._peers = peers
        self._timeout = max(PROBE_S, local.config.election_timeout)

    async def by_writing(self, change: MemberChange) -> Failure | None:
        """As leader, vet a membership change by seeing which members can sync an empty entry.

        Nothing else shows a hung disk in an idle cluster, or a member that needs a snapshot.
        Returns the refusal, if any. Raises ProposalDropped.
        """
        raft = self._driver.raft
        raft.propose(b"")
        probe = raft.status()
        self._driver.process()

        def can_write(member: int) -> bool | None:
            status = raft.status()
            if status.term != probe.term:
                return False
            # Count no member as able to write until the leader itself has synced the empty test
            # entry. A leader whose log hangs would never apply the membership change, and would
            # keep counting the old voters.
            if status.persisted < probe.last_index:
                return None
            if member != status.id and self._peers.connected_since(member) is None:
                # An unreachable member cannot write. But wait while an earlier membership change is
                # pending, because that change may alter the verdict.
                return None if status.changing else False
            progress = status.progress.get(member)
            return True if progress and progress.match >= probe.last_index else None

        return await self._verdict(change, can_write)

    async def by_asking(self, change: MemberChange) -> Failure | None:
        """Vet a membership change by asking each member whether its log is stalled.

        This is for a member that has no leader to check the change for it. Returns the refusal, if
        any.
        """
        responses: dict[int, bool] = {}

        async def ask(member: int) -> None:
            try:
                report = json.loads(await self._peers.call(member, REPORT, b"", self._timeout))
                responses[member] = report["log_wait"] < self._local.config.election_timeout
            except RpcError:
                responses[member] = False

        calls = [asyncio.create_task(ask(each)) for each in self._local.membership.members]
        try:
            return await self._verdict(change, responses.get)
        finally:
            for call in calls:
                call.cancel()

    async def _verdict(
        self, change: MemberChange, can_write: Callable[[int], bool | None]
    ) -> Failure | None:
        """Poll `can_write` until the verdict on a change is certain; return any refusal.

        `can_write` returns None for a member while it does not know.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + self._timeout
        while True:
            members = self._local.membership.members
            known = {each: can_write(each) for each in members}
            verdict = partial(judge, change.action, change.member, members)
            refusal = verdict({each for each in known if known[each]})
            at_best = verdict({each for each in known if known[each] is not False})
            if refusal is at_best or now() >= deadline:
                return refusal
            await asyncio.sleep(POLL_S)
