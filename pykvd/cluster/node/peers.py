"""Calls from this member to another member or to the current leader, and their handlers."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.etcd.errors import Code, Failure, RpcError

if TYPE_CHECKING:
    from pykvd.cluster.node.network import Network

PeerCallHandler = Callable[[bytes], Awaitable[bytes]]

#: The status codes after which a peer call has no verdict and may be retried: the link failed, or
#: the called member does not lead, stops, or has too many calls. A handler must refuse a request
#: with other codes.
NO_RESPONSE = frozenset(
    {
        Code.UNAVAILABLE,
        Code.DEADLINE_EXCEEDED,
        Code.CANCELLED,
        Code.INTERNAL,
        Code.RESOURCE_EXHAUSTED,
    }
)
#: The most retryable calls that a follower has open at the leader; half of what a leader accepts.
#: Without a limit, the lease renewals that gather during an election keep both members so busy that
#: the next election follows.
CALLS_AT_ONCE = 512


class NoResponseError(RpcError):
    """Raised when a peer call got no response, and so may or may not have taken effect.

    The text is not for clients.
    """


class Peers:
    """Makes calls to members, this one included, and dispatches their calls to handlers.

    `name_of` gives the name of a member, for people.
    """

    def __init__(self, local: LocalMember, name_of: Callable[[int], str]) -> None:
        self._local = local
        self.name_of = name_of
        #: The connections to the other members; None in a cluster of one without a peer listener.
        self.network: Network | None = None
        self._handlers: dict[str, PeerCallHandler] = {}
        self._loop = asyncio.get_running_loop()
        #: The timeouts of the calls now waiting for the leader, oldest first. A change of leader
        #: fires them, so that the calls go to the new leader.
        self._attempts: dict[asyncio.Timeout, None] = {}
        self._call_slots = asyncio.Semaphore(CALLS_AT_ONCE)

    def serve(self, kind: str, handler: PeerCallHandler) -> None:
        """Register the handler for the peer calls of one kind."""
        self._handlers[kind] = handler

    async def respond(self, kind: str, payload: bytes) -> bytes:
        """Run the handler of a peer call and return its response. Raises RpcError."""
        handler = self._handlers.get(kind)
        if handler is None:
            raise RpcError(Code.UNIMPLEMENTED, f"pykvd: unknown peer call {kind}")
        return await handler(payload)

    async def call(self, member_id: int, kind: str, payload: bytes, seconds: float) -> bytes:
        """Call a member, which may be this one, with a timeout of `seconds`. Raises RpcError."""
        if member_id == self._local.member_id:
            return await self.respond(kind, payload)
        if not self.network:
            raise RpcError(Code.UNAVAILABLE, "pykvd: this member has no peer URLs")
        return await self.network.call(member_id, kind, payload, seconds)

    def connected_since(self, member_id: int) -> float | None:
        """Return since when a member has been connected, on the loop's clock; None if it is not."""
        return self.network.connected_since(member_id) if self.network else None

    def is_connected(self, member_id: int) -> bool:
        """Return whether Raft messages pass between this member and another in both directions."""
        return self.network is not None and self.network.announced(member_id) is not None

    def failure(self, member_id: int) -> str:
        """Return why the last attempt to reach a member failed, or an empty text."""
        return self.network.failure(member_id) if self.network else ""

    async def retry_at_leader(self, kind: str, payload: bytes, seconds: float = 0.0) -> bytes:
        """Retry a call until a leader responds, for `seconds` or else the request timeout.

        The call goes to the next leader as soon as leadership changes: the earlier one may never
        respond. Raises the leader's refusal, NO_LEADER, TIMEOUT or STOPPED.
        """
        local = self._local
        deadline = self._loop.time() + (seconds or local.config.request_timeout)
        while True:
            # A leader does not limit the calls to itself, so that all of them can share one log
            # sync.
            leads = local.is_leader
            async with nullcontext() if leads else self._call_slots:
                while local.is_leader == leads:
                    if (response := await self._attempt(kind, payload, deadline)) is not None:
                        return response

    async def try_at_leader(self, kind: str, payload: bytes) -> bytes | None:
        """Call the leader once, giving up at a change of leader; None without a response."""
        deadline = self._loop.time() + self._local.config.request_timeout
        async with self._call_slots:
            return await self._attempt(kind, payload, deadline)

    def time_left(self, deadline: float) -> float:
        """Return the seconds until a call's deadline. Raises NO_LEADER, TIMEOUT or STOPPED."""
        if self._local.stopping:
            raise Failure.STOPPED.error()
        if (seconds := deadline - self._loop.time()) <= 0:
            raise (Failure.TIMEOUT if self._local.leader else Failure.NO_LEADER).error()
        return seconds

    async def ask_leader(self, kind: str, payload: bytes) -> bytes:
        """Wait for a leader and call it once. Raises RpcError, with texts not meant for clients."""
        deadline = self._loop.time() + self._local.config.request_timeout
        while not self._local.leader:
            if self._loop.time() > deadline:
                raise Failure.NO_LEADER.error()
            await asyncio.sleep(self._local.config.heartbeat_interval)
        return await self._call_leader(kind, payload, deadline)

    def leader_changed(self) -> None:
        """Interrupt the retryable calls to the old leader, so that they go to the new leader."""
        for attempt in self._attempts:
            if not attempt.expired():
                attempt.reschedule(0)

    async def _attempt(self, kind: str, payload: bytes, deadline: float) -> bytes | None:
        """Call the leader once; return its response, or None when the call should be retried."""
        self.time_left(deadline)
        attempt = asyncio.timeout(None)
        try:
            async with attempt:
                self._attempts[attempt] = None
                if self._local.leader:
                    with suppress(NoResponseError):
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
            if error.code in NO_RESPONSE:
                raise NoResponseError(Code.UNAVAILABLE, error.message) from None
            raise
