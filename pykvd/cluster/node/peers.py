"""Calls between members: to one of them, or to whichever leads."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.errors import Code, Failure, RpcError

if TYPE_CHECKING:
    from pykvd.cluster.node.network import Network

Answer = Callable[[bytes], Awaitable[bytes]]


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
        #: Repeatable calls in progress, in the order of their start.
        self._attempts: dict[asyncio.Timeout, None] = {}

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

    def failure(self, member_id: int) -> str:
        """Why the last attempt to reach a member failed, or an empty text."""
        return self.network.failure(member_id) if self.network else ""

    async def ask_leader(self, kind: str, payload: bytes, *, repeatable: bool = False) -> bytes:
        """Call the leader, and wait for one first if there is none. Raises RpcError.

        A `repeatable` call goes to the next leader as soon as leadership changes: the earlier
        leader may never answer.
        """
        deadline = self._loop.time() + self._local.config.request_timeout
        while True:
            if self._local.leader:
                call = self._attempt if repeatable else self._call_leader
                if (answer := await call(kind, payload, deadline)) is not None:
                    return answer
            if self._loop.time() > deadline:
                raise Failure.NO_LEADER.error()
            await asyncio.sleep(self._local.config.heartbeat_interval)

    def leader_changed(self) -> None:
        """End the attempts of repeatable calls."""
        for attempt in self._attempts:
            if not attempt.expired():
                attempt.reschedule(0)

    async def _attempt(self, kind: str, payload: bytes, deadline: float) -> bytes | None:
        """Return the current leader's answer; None if it has lost leadership."""
        attempt = asyncio.timeout(None)
        try:
            async with attempt:
                self._attempts[attempt] = None
                return await self._call_leader(kind, payload, deadline)
        except TimeoutError:
            return None
        except RpcError as error:
            if error.message == Failure.NO_LEADER.text:
                return None
            raise
        finally:
            del self._attempts[attempt]

    async def _call_leader(self, kind: str, payload: bytes, deadline: float) -> bytes:
        if self._local.is_leader:
            return await self.answer(kind, payload)
        try:
            return await self.call(self._local.leader, kind, payload, deadline - self._loop.time())
        except RpcError as error:
            if error.code == Code.DEADLINE_EXCEEDED:
                # Our own limit expired, not the client's, and the leader may still carry the call
                # out.
                raise Failure.TIMEOUT.error() from None
            raise
