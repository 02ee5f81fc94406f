"""Calls that only the leader can answer."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.common.errors import Code, Failure, RpcError

if TYPE_CHECKING:
    from pykvd.cluster.node.node import Node


class LeaderCalls:
    """Routes peer calls to the current leader, which may be this member."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._loop = asyncio.get_running_loop()
        #: Repeatable calls in progress, in the order of their start.
        self._attempts: dict[asyncio.Timeout, None] = {}

    async def ask(self, kind: str, payload: bytes, *, repeatable: bool = False) -> bytes:
        """Call the leader, and wait for one first if there is none. Raises RpcError.

        A `repeatable` call goes to the next leader as soon as leadership changes: the earlier
        leader may never answer.
        """
        deadline = self._loop.time() + self._node.config.request_timeout
        while True:
            if self._node.leader:
                call = self._attempt if repeatable else self._call
                if (answer := await call(kind, payload, deadline)) is not None:
                    return answer
            if self._loop.time() > deadline:
                raise Failure.NO_LEADER.error()
            await asyncio.sleep(self._node.config.heartbeat_interval)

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
                return await self._call(kind, payload, deadline)
        except TimeoutError:
            return None
        except RpcError as error:
            if error.message == Failure.NO_LEADER.text:
                return None
            raise
        finally:
            del self._attempts[attempt]

    async def _call(self, kind: str, payload: bytes, deadline: float) -> bytes:
        node = self._node
        if node.is_leader or not node.network:
            return await node.forwarded(kind, payload)
        try:
            return await node.network.call(node.leader, kind, payload, deadline - self._loop.time())
        except RpcError as error:
            if error.code == Code.DEADLINE_EXCEEDED:
                # Our own limit expired, not the client's, and the leader may still carry the call
                # out.
                raise Failure.TIMEOUT.error() from None
            raise
