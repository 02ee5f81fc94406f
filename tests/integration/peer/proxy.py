"""A TCP proxy that cuts and damages what passes."""

from __future__ import annotations

import asyncio
from typing import Self, cast

from tests.harness.listener import listening_on_loop


class Proxy:
    """Forwards to `target`. Cuts once after `cut_after` bytes, flips a bit at `damage_at`.

    It also cuts once after the bytes `cut_behind`, which answers to pings cannot set off, and
    once instead of passing on the server's read that contains `cut_response_at`.
    """

    def __init__(self, target: int) -> None:
        self.target = target
        self.port = 0
        self.passed = 0
        """Bytes forwarded from clients, of all connections."""
        self.connections = 0
        self.cut_after: int | None = None
        self.cut_behind: bytes | None = None
        self.cut_response_at: bytes | None = None
        self.damage_at: int | None = None
        self.sides: set[_Side] = set()
        self.dials: list[asyncio.Task[None]] = []

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def __aenter__(self) -> Self:
        self._listener = listening_on_loop(lambda: _Front(self))
        self.port = await self._listener.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._listener.__aexit__(None, None, None)
        await asyncio.gather(*self.dials)
        while self.sides:
            self.cut()
            await asyncio.sleep(0)

    def cut(self) -> None:
        """Cut all connections now."""
        for side in list(self.sides):
            side.transport.abort()

    def freeze(self) -> None:
        """Let nothing pass any more on the connections there are, and close none."""
        for side in self.sides:
            side.transport.pause_reading()

    def filter(self, data: bytes) -> bytes:
        """Client bytes as they go on."""
        at = self.damage_at
        if at is not None and at < self.passed + len(data):
            damaged = bytearray(data)
            damaged[at - self.passed] ^= 0x10
            data, self.damage_at = bytes(damaged), None
        self.passed += len(data)
        return data


class _Side(asyncio.Protocol):
    """One of the two sockets of a connection; a full one stops the reading of the other."""

    transport: asyncio.Transport

    def __init__(self, proxy: Proxy) -> None:
        self.proxy = proxy
        self.other: _Side | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.proxy.sides.add(self)

    def data_received(self, data: bytes) -> None:
        if self.other is not None:
            self.other.transport.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.proxy.sides.discard(self)
        if self.other is not None:
            self.other.transport.abort()

    def pause_writing(self) -> None:
        if self.other is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.other is not None and not self.other.transport.is_closing():
            self.other.transport.resume_reading()


class _Back(_Side):
    """The server's side."""

    def data_received(self, data: bytes) -> None:
        proxy = self.proxy
        if proxy.cut_response_at is not None and proxy.cut_response_at in data:
            proxy.cut_response_at = None
            self.transport.abort()
        else:
            super().data_received(data)


class _Front(_Side):
    """The client's side."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.proxy.connections += 1
        self._early = b""  # a loop may read whatever connection_made asks for
        # Never cancelled: uvloop would close the new side without calling `connection_lost`.
        self.proxy.dials.append(asyncio.create_task(self._connect()))

    async def _connect(self) -> None:
        try:
            _, self.other = await asyncio.get_running_loop().create_connection(
                lambda: _Back(self.proxy), "127.0.0.1", self.proxy.target
            )
        except OSError:
            self.transport.abort()
            return
        self.other.other = self
        if self.transport.is_closing() or self.other.transport.is_closing():
            self.transport.abort()
            self.other.transport.abort()
        else:
            self.other.transport.write(self._early)

    def data_received(self, data: bytes) -> None:
        proxy = self.proxy
        data = proxy.filter(data)
        if self.other is None:
            self._early += data
        super().data_received(data)
        if proxy.cut_after is not None and proxy.passed >= proxy.cut_after:
            proxy.cut_after = None
            self.transport.abort()
        elif proxy.cut_behind is not None and proxy.cut_behind in data:
            proxy.cut_behind = None
            self.transport.abort()
