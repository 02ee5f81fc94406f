"""Finds out which members can write now, so that a change of the membership can be judged."""

import asyncio
import json
from collections.abc import Callable
from functools import partial

from pykvd.cluster.autopilot.changes import judge
from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.leader.leadership import REPORT
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.store.membership import MemberChange

#: Seconds in which a member must write or answer, unless the election timeout is longer.
PROBE_S = 2.0
POLL_S = 0.01


class QuorumCheck:
    """Gives `judge` its facts, and waits only for members on which the verdict depends."""

    def __init__(self, local: LocalMember, driver: RaftDriver, peers: Peers) -> None:
        self._local = local
        self._driver = driver
        self._peers = peers
        self._timeout = max(PROBE_S, local.config.election_timeout)

    async def by_writing(self, change: MemberChange) -> Failure | None:
        """As leader, count the members that sync an empty entry. Raises ProposalDropped.

        Nothing else shows a hung disk in an idle cluster, or a member that needs a snapshot.
        """
        raft = self._driver.raft
        raft.propose(b"")
        probe = raft.status()
        self._driver.process()

        def can_write(member: int) -> bool | None:
            status = raft.status()
            if status.term != probe.term:
                return False
            # A leader whose own log hangs would never apply the change, and count the old voters.
            if status.persisted < probe.last_index:
                return None
            if member != status.id and self._peers.connected_since(member) is None:
                return None if status.changing else False  # a pending change may alter the verdict
            progress = status.progress.get(member)
            return True if progress and progress.match >= probe.last_index else None

        return await self._verdict(change, can_write)

    async def by_asking(self, change: MemberChange) -> Failure | None:
        """Where no leader judges, count the members that answer and report no stalled log."""
        answers: dict[int, bool] = {}

        async def ask(member: int) -> None:
            try:
                report = json.loads(await self._peers.call(member, REPORT, b"", self._timeout))
                answers[member] = report["log_wait"] < self._local.config.election_timeout
            except RpcError as error:
                answers[member] = error.code == Code.UNIMPLEMENTED  # releases up to 0.2

        calls = [asyncio.create_task(ask(each)) for each in self._local.membership.members]
        try:
            return await self._verdict(change, answers.get)
        finally:
            for call in calls:
                call.cancel()

    async def _verdict(
        self, change: MemberChange, can_write: Callable[[int], bool | None]
    ) -> Failure | None:
        """The refusal, if any; `can_write` returns None while it does not know."""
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
