"""The `--join` loop of a member without data: it joins a cluster or bootstraps one.

Every round calls all addresses behind `--join`, and does what `startup_policy` decides from the
responses.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from pykvd.cluster.autopilot import startup_policy
from pykvd.cluster.autopilot.bootstrap import (
    Ballot,
    BootstrapMember,
    Vote,
    as_bootstrap_members,
    split_value,
    to_propose,
)
from pykvd.cluster.autopilot.relations import OTHER_TOKEN, is_stranger
from pykvd.cluster.autopilot.reports import Newcomer, PeerReports
from pykvd.cluster.discovery.survey import NotServedError, Survey
from pykvd.cluster.peer import wire
from pykvd.common.hints import hint_field
from pykvd.common.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from pykvd.cluster.discovery.acceptor import BootstrapAcceptor
    from pykvd.config import Config
    from pykvd.net.tls import TlsClient

#: Seconds between two rounds of calls to the addresses of --join.
PAUSE = 0.3
#: Seconds that a cluster may take to add this member. The leader first checks that it can reach the
#: member, and then commits the change.
JOIN_TIMEOUT = 10.0
#: Rounds that a member waits before it proposes a bootstrap, for each member whose name sorts
#: earlier. The delay keeps the members from proposing against each other.
HEAD_START = 5
#: Longest time, in seconds, between two log lines that say what the member is waiting for.
QUIET = 600.0
#: Seconds that a bootstrap may take once all members respond, before the log mentions the wait.
USUAL = startup_policy.LISTEN + 5.0
NOBODY_FOUNDS = "no member behind --join has data; a new cluster needs --bootstrap-expect"

T = TypeVar("T")

_log = get_logger("join")


class Joined(NamedTuple):
    """The result of joining a running cluster: the new member's id, the cluster id, the members."""

    member_id: int
    cluster_id: int
    members: list[bytes]


class JoinLoop:
    """Polls the addresses of --join until this member can join or bootstrap a cluster.

    Meanwhile `acceptor` responds to the calls of the other members.
    """

    def __init__(
        self,
        config: Config,
        acceptor: BootstrapAcceptor,
        tls: TlsClient | None,
        on_wait: Callable[[str], None] = lambda _: None,
        before_founding: Callable[[Sequence[BootstrapMember]], Awaitable[None]] | None = None,
    ) -> None:
        """Set up the polling of the --join addresses, which `run` starts.

        After every round, `on_wait` gets a description of what the loop is waiting for.
        `before_founding` gets the members that could found a cluster, and may raise to prevent it.
        """
        self._before_founding = before_founding
        self._on_wait = on_wait
        self._acceptor = acceptor
        self._expected = config.bootstrap_expect
        self._survey = Survey(config, tls, lambda request: acceptor.serve(None, request))
        self._now = asyncio.get_running_loop().time
        self._rounds_ready = 0
        # The highest Paxos round that any acceptor has promised.
        self._highest_round = 0
        self._silence = 0.0
        self._begun = self._logged = self._now()
        # Since when enough members have responded to bootstrap a new cluster. Before bootstrapping,
        # they wait for a call from any existing cluster. That wait starts only now, because an
        # existing cluster may not have reached them earlier either.
        self._complete: float | None = None

    async def run(self) -> Joined | startup_policy.Bootstrapped:
        """Wait, without a time limit, until there is a cluster to start in, and return it."""
        while True:
            self._acceptor.woken.clear()
            reports = await self._collect_reports()
            decision = startup_policy.decide(self._acceptor.disk(self._expected), reports)
            if outcome := await self._act(decision):
                return outcome
            self._tell(reports, decision)
            with suppress(TimeoutError):
                async with asyncio.timeout(PAUSE):
                    await self._acceptor.woken.wait()

    async def _collect_reports(self) -> PeerReports:
        acceptor = self._acceptor
        responses = (
            {} if acceptor.initial_member in acceptor.chosen else await self._survey.ask_all()
        )
        for url, each in PeerReports(responses).states:
            if is_stranger(each, acceptor.token):
                self._survey.reasons[url] = OTHER_TOKEN
            elif each.has_data:
                acceptor.known_cluster.note(f"a member of it answered at {url}")
        callers, acceptor.callers = acceptor.callers, {}
        seconds = 0.0 if self._complete is None else self._now() - self._complete
        return PeerReports(responses, callers, seconds)

    async def _act(
        self, decision: startup_policy.Decision
    ) -> Joined | startup_policy.Bootstrapped | None:
        if isinstance(decision, startup_policy.Bootstrap):
            return decision.chosen or await self._bootstrap(decision.voters)
        if isinstance(decision, startup_policy.Added):
            members = [each.encode() for each in decision.witness.members]
            return Joined(decision.member.id, decision.witness.cluster_id, members)
        if decision != startup_policy.LISTENING:
            self._complete = None
            self._rounds_ready = 0
        elif self._complete is None:
            self._complete = self._now()
        for url in decision.urls if isinstance(decision, startup_policy.Join) else ():
            if joined := await self._join(url):
                return joined
        return None

    async def _join(self, url: str) -> Joined | None:
        own = self._acceptor.initial_member
        nonce = self._acceptor.nonce
        was_removed = self._acceptor.removed_from is not None
        request = self._acceptor.request(
            "join",
            name=own.name,
            urls=own.urls,
            nonce=nonce,
            was_removed=was_removed,
        )
        with suppress(NotServedError):
            return await self._survey.call(url, wire.JOIN, request, _joined, JOIN_TIMEOUT)
        self._survey.reasons[url] = "it admits no members yet"
        return None

    # The methods below bootstrap a new cluster.

    async def _bootstrap(
        self, voters: Mapping[str, Newcomer]
    ) -> startup_policy.Bootstrapped | None:
        """Propose the initial members by Paxos, after members with earlier names had a chance."""
        own = self._acceptor.initial_member
        self._rounds_ready += 1
        if self._rounds_ready <= HEAD_START * sum(each.member < own for each in voters.values()):
            return None
        if self._before_founding:
            await self._before_founding(sorted({each.member for each in voters.values()}))
        return startup_policy.cluster_of(await self._propose(voters), own, self._acceptor.token)

    async def _propose(self, voters: Mapping[str, Newcomer]) -> tuple[BootstrapMember, ...]:
        """Run one Paxos ballot; return its initial members if a quorum accepts, else empty."""
        acceptor = self._acceptor
        seen = max(self._highest_round, acceptor.acceptor.promised.round)
        ballot = Ballot(seen + 1, acceptor.initial_member.name)
        promises = await self._poll(voters, "prepare", ballot=ballot)
        value = to_propose(self._expected, promises, int(acceptor.nonce, 16))
        if not value:
            return ()
        if len(await self._poll(voters, "accept", ballot=ballot, founders=value)) < self._expected:
            return ()
        _log.info("bootstrapping a cluster", founders=[each.name for each in split_value(value)[0]])
        news = acceptor.request("chosen", founders=value)
        await asyncio.gather(*(self._meet(url, news, bool) for url in voters))
        return value

    async def _poll(
        self, voters: Mapping[str, Newcomer], kind: str, **fields: object
    ) -> dict[BootstrapMember, Vote]:
        """Send a Paxos request to all acceptors; return the votes of those that agreed."""
        request = self._acceptor.request(kind, **fields)

        def read(data: bytes) -> tuple[str, Vote] | None:
            response = json.loads(data)
            self._highest_round = max(self._highest_round, response["promised"][0])
            if not response["ok"]:
                return None
            ballot, initial_members = response["vote"]
            return response["nonce"], Vote(Ballot(*ballot), as_bootstrap_members(initial_members))

        votes = await asyncio.gather(*(self._meet(url, request, read) for url in voters))
        return {
            voter.member: vote[1]
            for voter, vote in zip(voters.values(), votes, strict=True)
            if vote and vote[0] == voter.nonce
        }

    async def _meet(self, url: str, request: bytes, read: Callable[[bytes], T]) -> T | None:
        with suppress(NotServedError):
            return await self._survey.call(url, wire.MEET, request, read)
        return None

    def _tell(self, reports: PeerReports, decision: startup_policy.Decision) -> None:
        """Log at growing intervals what this member is waiting for."""
        now = self._now()
        expected = self._expected
        silent = self._survey.reasons
        newcomers = {each for each in reports.responses.values() if isinstance(each, Newcomer)}
        here = sorted(each.member.name for each in newcomers)
        reason = decision.reason if isinstance(decision, startup_policy.Wait) else ""
        if not expected and len(here) == len(reports.responses) > 1:
            reason = NOBODY_FOUNDS
        wanted = f"{expected} members, of which {len(here)} are here" if expected else ""
        details = (reason, *(f"{url}: {text}" for url, text in silent.items()))
        self._on_wait(
            "; ".join((f"waiting for {wanted or 'a cluster to join'}", *filter(None, details)))
        )
        waited = now - self._begun
        is_usual = self._complete is not None and not silent and waited < USUAL
        if is_usual or now - self._logged < self._silence:
            return
        self._logged = now
        self._silence = min(max(1.0, 2 * self._silence), QUIET)
        text = "waiting for a cluster to join"
        if expected:
            text += f" or to bootstrap: {len(here)} of {expected} members are here"
        why = {"reason": reason} if reason else {}
        why |= hint_field("\n".join(silent.values()))
        _log.info(text, **why, here=here, no_answer=dict(silent), waited=f"{waited:.0f}s")


def _joined(data: bytes) -> Joined:
    return Joined(*wire.decode_admission(data))
