"""Calls between members: to one of them, or to whichever leads."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.etcd.errors import Code, Failure, RpcError

if TYPE_CHECKING:
    from pykvd.cluster.node.network import Network

Answer = Callable[[bytes], Awaitable[bytes]]

#: Codes that say nothing about the request: the link failed, or the member that was called does
#: not lead, stops, or has too many calls. A handler's own refusals must have other codes.
NO_ANSWER = frozenset(
    {
        Code.UNAVAILABLE,
        Code.DEADLINE_EXCEEDED,
        Code.CANCELLED,
        Code.INTERNAL,
        Code.RESOURCE_EXHAUSTED,
    }
)
#: Repeatable calls that a follower makes at a time; half of what a leader answers. Without a limit,
#: the renewals that gather during an election keep both so busy that the next election follows.
CALLS_AT_ONCE = 512


class NoAnswerError(RpcError):
    """A call got no answer, and may or may not have taken effect. The text is not for clients."""


class Peers:
    """The members as this one reaches them; the one that is called may be this one.

    `name_of` gives the name of a member, for people.
    """

    def __init__(self, local: LocalMember, name_of: Callable[[int], str]) -> None:
        self._local = local
        self.name_of = name_of
        #: The links to the other members; a cluster of one needs none.
        self.network: Network | None = None
        self._answers: dict[str, Answer] = {}
        self._loop = asyncio.get_running_loop()
        #: Waits that a change of leader ends, in the order of their start.
        self._attempts: dict[asyncio.Timeout, None] = {}
        self._call_slots = asyncio.Semaphore(CALLS_AT_ONCE)

    def serve(self, kind: str, answer: Answer) -> None:
        """Answer the calls of a kind from now on."""
        self._answers[kind] = answer

    async def answer(self, kind: str, payload: bytes) -> bytes:
        """Answer a call. Raises RpcError."""
        answer = self._answers.get(kind)
        if answer is None:
            raise RpcError(Code.UNIMPLEMENTED, f"pykvd: unknown peer call {kind}")
        return await answer(payload)

    async def call(self, member_id: int, kind: str, payload: bytes, seconds: float) -> bytes:
        """Call a member; another one has `seconds` to answer. Raises RpcError."""
        if member_id == self._local.member_id:
            return await self.answer(kind, payload)
        if not self.network:
            raise RpcError(Code.UNAVAILABLE, "pykvd: this member has no peer URLs")
        return await self.network.call(member_id, kind, payload, seconds)

    def connected_since(self, member_id: int) -> float | None:
        """The loop's time since when another member has been reachable; None if it is not."""
        return self.network.connected_since(member_id) if self.network else None

    def is_connected(self, member_id: int) -> bool:
        """Whether messages pass to another member, and from it."""
        return self.network is not None and self.network.announced(member_id) is not None

    def failure(self, member_id: int) -> str:
        """Why the last attempt to reach a member failed, or an empty text."""
        return self.network.failure(member_id) if self.network else ""

    async def repeat_at_leader(self, kind: str, payload: bytes, seconds: float = 0.0) -> bytes:
        """Repeat a call until a leader answers it, for `seconds` or the request timeout.

        It goes to the next leader as soon as leadership changes: the earlier one may never answer.
        Raises the leader's refusal, NO_LEADER, TIMEOUT or STOPPED.
        """
        local = self._local
        deadline = self._loop.time() + (seconds or local.config.request_timeout)
        while True:
            # The leader's own calls need no slot, so that all of them can share a sync of the log.
            leads = local.is_leader
            async with nullcontext() if leads else self._call_slots:
                while local.is_leader == leads:
                    if (answer := await self._attempt(kind, payload, deadline)) is not None:
                        return answer

    async def try_at_leader(self, kind: str, payload: bytes) -> bytes | None:
        """Make one attempt of `repeat_at_leader`; None if it gets no response."""
        deadline = self._loop.time() + self._local.config.request_timeout
        async with self._call_slots:
            return await self._attempt(kind, payload, deadline)

    def time_left(self, deadline: float) -> float:
        """The seconds that remain for another attempt. Raises NO_LEADER, TIMEOUT or STOPPED."""
        if self._local.stopping:
            raise Failure.STOPPED.error()
        if (seconds := deadline - self._loop.time()) <= 0:
            raise (Failure.TIMEOUT if self._local.leader else Failure.NO_LEADER).error()
        return seconds

    async def ask_leader(self, kind: str, payload: bytes) -> bytes:
        """Call the leader once, as soon as there is one; not for clients. Raises RpcError."""
        deadline = self._loop.time() + self._local.config.request_timeout
        while not self._local.leader:
            if self._loop.time() > deadline:
                raise Failure.NO_LEADER.error()
            await asyncio.sleep(self._local.config.heartbeat_interval)
        return await self._call_leader(kind, payload, deadline)

    def leader_changed(self) -> None:
        """End the attempts of repeatable calls."""
        for attempt in self._attempts:
            if not attempt.expired():
                attempt.reschedule(0)

    async def _attempt(self, kind: str, payload: bytes, deadline: float) -> bytes | None:
        """Return the leader's answer, or None when it is time for another attempt."""
        self.time_left(deadline)
        attempt = asyncio.timeout(None)
        try:
            async with attempt:
                self._attempts[attempt] = None
                if self._local.leader:
                    with suppress(NoAnswerError):
                        return await self._call_leader(kind, payload, deadline)
                await asyncio.sleep(self._local.config.heartbeat_interval)
        except TimeoutError:
            pass
        finally:
            del self._attempts[attempt]
        return None

    async def _call_leader(self, kind: str, payload: bytes, deadline: float) -> bytes:
        try:
            return await self.call(self._local.leader, kind, payload, deadline - self._loop.time())
        except RpcError as error:
            if error.code in NO_ANSWER:
                raise NoAnswerError(Code.UNAVAILABLE, error.message) from None
            raise
