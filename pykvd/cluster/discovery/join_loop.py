"""The `--join` loop of a member without data: it joins a cluster or bootstraps one.

Every round calls all addresses behind `--join`. If a running member answers, it is asked to add
this member. If there is none and enough members without data answer, they agree on the initial
members.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from pykvd.cluster.autopilot.bootstrap import (
    Ballot,
    BootstrapMember,
    Vote,
    as_bootstrap_members,
    electorate,
    split_value,
    to_propose,
)
from pykvd.cluster.discovery.acceptor import HAS_SEEN, BootstrapAcceptor
from pykvd.cluster.discovery.join_addresses import JoinAddress, find_addresses
from pykvd.cluster.peer import ask, wire
from pykvd.common import methods
from pykvd.common.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.oserrors import reason as system_reason
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.membership import Member, cluster_id, member_id

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.config import Config
    from pykvd.net.tls import TlsClient

#: Seconds between two rounds.
PAUSE = 0.3
#: Seconds that an address may take to answer.
HELLO_TIMEOUT = 2.0
#: Seconds for adding this member, which takes a commit and a check whether it can be reached.
JOIN_TIMEOUT = 10.0
#: Rounds that a member waits before proposing a bootstrap, per member whose name sorts earlier.
TURN = 5
#: Longest time, in seconds, between two log lines about waiting.
QUIET = 600.0
#: Seconds that a bootstrap may take once all members answer, before the log mentions it.
USUAL = 5.0


T = TypeVar("T")

_log = get_logger("join")


class _NotServedError(Exception):
    """The server at an address does not know the call."""


class Joined(NamedTuple):
    """A running cluster that has added this member."""

    member_id: int
    cluster_id: int
    members: list[bytes]


class Bootstrapped(NamedTuple):
    """A new cluster that this member bootstraps with others."""

    initial_members: tuple[BootstrapMember, ...]
    cluster_id: int


class _Newcomer(NamedTuple):
    """Another member without data, or this one."""

    initial_member: BootstrapMember
    nonce: str
    address: JoinAddress
    is_old: bool
    """Whether it runs 0.2.0, which derives the cluster's id from the initial members' URLs."""
    has_seen_cluster: bool


class _Running(NamedTuple):
    """A running member."""

    address: JoinAddress
    cluster_id: int
    members: list[bytes]


class JoinLoop:
    """Looks for a cluster until there is one; `acceptor_service` answers the other members."""

    def __init__(
        self,
        config: Config,
        acceptor_service: BootstrapAcceptor,
        tls: TlsClient | None,
        on_wait: Callable[[str], None] = lambda _: None,
    ) -> None:
        """After every round, `on_wait` gets a description of what the loop is waiting for."""
        self._on_wait = on_wait
        self._config = config
        self._acceptor_service = acceptor_service
        self._tls = tls
        self._token = config.initial_cluster_token
        self._rounds_ready = 0
        self._highest_round = 0  # the highest number that any member has promised
        self._reasons: dict[str, str] = {}
        self._here: list[str] = []  # names of the members without data that answer
        self._silence = 0.0
        self._begun = self._logged = asyncio.get_running_loop().time()

    async def run(self) -> Joined | Bootstrapped:
        """Wait, without a time limit, until there is a cluster to start in, and return it."""
        own = self._config.initial_advertise_peer_urls[0]
        while True:
            if chosen := self._as_bootstrap_member(self._acceptor_service.chosen):
                return chosen
            self._reasons.clear()
            addresses = await find_addresses(self._config.join, own, self._reasons)
            outcome = await self._round(addresses)
            if outcome:
                return outcome
            self._tell()
            self._acceptor_service.woken.clear()
            try:
                async with asyncio.timeout(PAUSE):
                    await self._acceptor_service.woken.wait()
            except TimeoutError:
                pass

    async def _round(self, addresses: list[JoinAddress]) -> Joined | Bootstrapped | None:
        found = await asyncio.gather(*map(self._look, addresses))
        self._here = sorted(
            each.initial_member.name for each in found if isinstance(each, _Newcomer)
        )
        accepted = self._as_bootstrap_member(
            self._acceptor_service.chosen or self._acceptor_service.acceptor.vote.initial_members
        )
        running = [each for each in found if isinstance(each, _Running)]
        for each in running:
            if accepted and each.cluster_id == accepted.cluster_id:
                return accepted  # the "chosen" message was lost
            if joined := await self._join(each.address):
                return joined
            if initial_members := self._awaited_by(each):
                return Bootstrapped(initial_members, each.cluster_id)
        if running or not self._config.bootstrap_expect:
            return None
        if self._knows_of_a_cluster([each for each in found if isinstance(each, _Newcomer)]):
            return None
        voters = found[: electorate(self._config.bootstrap_expect)]
        return await self._bootstrap([each for each in voters if isinstance(each, _Newcomer)])

    def _knows_of_a_cluster(self, newcomers: list[_Newcomer]) -> bool:
        """Whether this member, or another without data, has met a cluster; notes the reasons."""
        reasons = {each.address.url: HAS_SEEN for each in newcomers if each.has_seen_cluster}
        if refusal := self._acceptor_service.known_cluster.refusal():
            reasons["--bootstrap-expect"] = refusal
        self._reasons |= reasons
        return bool(reasons)

    def _as_bootstrap_member(self, value: tuple[BootstrapMember, ...]) -> Bootstrapped | None:
        """The cluster that a Paxos value stands for, if this member is an initial member of it."""
        initial_members, number = split_value(value)
        if self._acceptor_service.initial_member not in initial_members:
            return None
        ids = (member_id(initial_member.urls, self._token) for initial_member in initial_members)
        return Bootstrapped(initial_members, number or cluster_id(ids))

    def _awaited_by(self, running: _Running) -> tuple[BootstrapMember, ...]:
        """The initial members of a new cluster that waits for this member; else empty.

        An initial member that missed both the ballot and the "chosen" message has no other way to
        learn of the cluster: without it there may be no majority to add it.
        """
        own, members = (
            self._acceptor_service.initial_member,
            [Member.decode(data) for data in running.members],
        )
        if any(
            each.started or each.id != member_id(each.peer_urls, self._token) for each in members
        ):
            return ()
        initial_members = (
            BootstrapMember(member.peer_urls[0], member.peer_urls) for member in members
        )
        named = tuple(own if each.urls == own.urls else each for each in initial_members)
        return named if own in named else ()

    # The state of an address

    async def _look(self, address: JoinAddress) -> _Newcomer | _Running | None:
        """Find out whether an address has a member without data or a running one."""
        hello = self._acceptor_service.request("hello")
        with suppress(_NotServedError):
            return await self._get(address, wire.MEET, hello, lambda data: _newcomer(address, data))
        with suppress(_NotServedError):
            return await self._running_at(address)
        with suppress(_NotServedError):
            listed = await self._get(address, methods.MEMBER_LIST.path, b"", _peer_urls)
            for url in listed or ():
                if running := await self._running_at(JoinAddress(url, "")):
                    return running
        return None

    async def _running_at(self, address: JoinAddress) -> _Running | None:
        def read(data: bytes) -> _Running:
            running = _Running(address, *wire.decode_members(data))
            if any(Member.decode(each).started for each in running.members):
                self._acceptor_service.known_cluster.note(
                    f"a member of it answered at {address.url}"
                )
            return running

        return await self._get(address, wire.MEMBERS, b"", read)

    async def _get(
        self,
        address: JoinAddress,
        path: str,
        payload: bytes,
        read: Callable[[bytes], T],
        limit: float = HELLO_TIMEOUT,
    ) -> T | None:
        """Call an address and parse the answer with `read`; returns None and notes why if it fails.

        Raises _NotServedError if the server there does not know the call.
        """
        try:
            answer = await ask(
                address.url, path, payload, limit, tls=self._tls, server_name=address.server_name
            )
            return read(answer)
        except RpcError as error:
            reason = error.message
            if error.code == Code.UNIMPLEMENTED:
                raise _NotServedError from None
        except OSError as error:
            reason = system_reason(error) or "no answer"
        except (ValueError, KeyError, TypeError) as error:
            reason = str(error) or "no answer"
        self._reasons[address.url] = reason
        return None

    # Joining a running cluster

    async def _join(self, address: JoinAddress) -> Joined | None:
        initial_member = self._acceptor_service.initial_member
        request = self._acceptor_service.request(
            "join",
            name=initial_member.name,
            urls=initial_member.urls,
            nonce=self._acceptor_service.nonce,
        )
        with suppress(_NotServedError):
            return await self._get(address, wire.JOIN, request, _joined, JOIN_TIMEOUT)
        self._reasons[address.url] = "its version does not support --join"
        return None

    # Bootstrapping a new cluster

    async def _bootstrap(self, newcomers: list[_Newcomer]) -> Bootstrapped | None:
        """Propose initial members to the other members without data, if it is our turn."""
        voters = {each.initial_member.name: each for each in newcomers}
        own = self._acceptor_service.initial_member
        there = voters.get(own.name)
        if len(voters) < self._config.bootstrap_expect:
            self._rounds_ready = 0
            return None
        if len({each.nonce for each in newcomers}) > len(voters):
            self._reasons["--name"] = "several members without data have the same name"
            return None
        if there is None or there.nonce != self._acceptor_service.nonce:
            self._reasons["--join"] = (
                "none of its addresses is this member, so others must bootstrap the cluster"
            )
            return None
        self._rounds_ready += 1
        if self._rounds_ready <= TURN * sorted(voters).index(own.name):
            return None
        return self._as_bootstrap_member(await self._propose(list(voters.values())))

    async def _propose(self, voters: list[_Newcomer]) -> tuple[BootstrapMember, ...]:
        """Run one ballot; returns its value if a quorum accepts it."""
        expected = self._config.bootstrap_expect
        seen = max(self._highest_round, self._acceptor_service.acceptor.promised.round)
        ballot = Ballot(seen + 1, self._acceptor_service.initial_member.name)
        promises = await self._poll(voters, "prepare", ballot=ballot)
        random_id = (
            0 if any(each.is_old for each in voters) else int(self._acceptor_service.nonce, 16)
        )
        initial_members = to_propose(expected, promises, random_id)
        if not initial_members:
            return ()
        accepted = await self._poll(voters, "accept", ballot=ballot, founders=initial_members)
        if len(accepted) < expected:
            return ()
        _log.info(
            "bootstrapping a cluster",
            founders=[each.name for each in split_value(initial_members)[0]],
        )
        news = self._acceptor_service.request("chosen", founders=initial_members)
        await asyncio.gather(
            *(self._get(voter.address, wire.MEET, news, bool) for voter in voters),
            return_exceptions=True,
        )
        return initial_members

    async def _poll(
        self, voters: list[_Newcomer], kind: str, **fields: object
    ) -> dict[BootstrapMember, Vote]:
        """Send a request to the voters; returns the votes of those that agreed."""
        request = self._acceptor_service.request(kind, **fields)

        def read(data: bytes) -> tuple[str, Vote] | None:
            answer = json.loads(data)
            self._highest_round = max(self._highest_round, answer["promised"][0])
            if not answer["ok"]:
                return None
            ballot, initial_members = answer["vote"]
            return answer["nonce"], Vote(Ballot(*ballot), as_bootstrap_members(initial_members))

        async def one(voter: _Newcomer) -> tuple[str, Vote] | None:
            with suppress(_NotServedError):
                return await self._get(voter.address, wire.MEET, request, read)
            return None

        votes = await asyncio.gather(*map(one, voters))
        return {
            voter.initial_member: vote[1]
            for voter, vote in zip(voters, votes, strict=True)
            if vote and vote[0] == voter.nonce
        }

    def _tell(self) -> None:
        """Log at growing intervals what this member is waiting for."""
        now, expected = asyncio.get_running_loop().time(), self._config.bootstrap_expect
        silent = "".join(f"; {url}: {reason}" for url, reason in self._reasons.items())
        wanted = f"{expected} members, of which {len(self._here)} are here" if expected else ""
        self._on_wait(f"waiting for {wanted or 'a cluster to join'}{silent}")
        waited = now - self._begun
        if not self._reasons and len(self._here) >= expected and waited < USUAL:
            return
        if now - self._logged < self._silence:
            return
        self._logged, self._silence = now, min(max(1.0, 2 * self._silence), QUIET)
        text = "waiting for a cluster to join"
        if expected:
            text += f" or to bootstrap: {len(self._here)} of {expected} members are here"
        _log.info(text, here=self._here, no_answer=dict(self._reasons), waited=f"{waited:.0f}s")


def _newcomer(address: JoinAddress, data: bytes) -> _Newcomer:
    answer = json.loads(data)
    return _Newcomer(
        BootstrapMember(answer["name"], tuple(answer["urls"])),
        answer["nonce"],
        address,
        is_old="level" not in answer,
        has_seen_cluster=answer.get("has_seen_cluster", False),
    )


def _peer_urls(data: bytes) -> list[str]:
    members = rpc.MemberListResponse.FromString(data).members
    return [url for member in members for url in member.peerURLs]


def _joined(data: bytes) -> Joined:
    return Joined(*wire.decode_admission(data))
