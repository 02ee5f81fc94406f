"""Copies bytes between two sockets, with flow control and half-close."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from pykvd.common.sockets.tcp import set_tcp_options
from pykvd.net.transport.delivery import undelivered

if TYPE_CHECKING:
    from collections.abc import Callable


class SplicedSocket(asyncio.Protocol):
    """A socket that forwards its bytes to a paired socket. Its input waits until `splice`."""

    transport: asyncio.Transport

    def __init__(
        self,
        on_connect: Callable[[SplicedSocket], None] = lambda _: None,
        on_close: Callable[[SplicedSocket], None] = lambda _: None,
    ) -> None:
        self._on_connect = on_connect
        self._on_close = on_close
        self._other: SplicedSocket | None = None
        self._early = b""
        self._got_eof = False

    def splice(self, other: SplicedSocket) -> None:
        """Exchange bytes with `other` from now on, beginning with those received so far."""
        self._other = other
        other._other = self
        self._catch_up(other)
        other._catch_up(self)

    @property
    def has_delivered_all(self) -> bool:
        """Whether the paired socket has no more input, and this socket's output has all arrived."""
        other = self._other
        has_ended = other is not None and (other._got_eof or other.transport.is_closing())
        return has_ended and not undelivered(self.transport)

    def _catch_up(self, other: SplicedSocket) -> None:
        early, self._early = self._early, b""
        if early:
            self._read_on()
            other.transport.write(early)
        if self.transport.is_closing():
            self._close_other()
        elif self._got_eof and not self.eof_received():
            self.transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Set the socket's TCP options, and call `on_connect`."""
        self.transport = cast("asyncio.Transport", transport)
        set_tcp_options(transport.get_extra_info("socket"))
        self._on_connect(self)

    def data_received(self, data: bytes) -> None:
        """Forward the bytes."""
        if self._other:
            self._other.transport.write(data)
        else:
            self._early += data
            self.transport.pause_reading()

    def eof_received(self) -> bool:
        """Forward the end of this direction; returns whether the other direction stays open."""
        self._got_eof = True
        other = self._other
        if other:
            # Close both directions if the paired socket has ended too, or cannot half-close (as
            # with TLS).
            if other._got_eof or not other.transport.can_write_eof():
                return False
            # `write_eof` fails if the paired socket has closed meanwhile, which is harmless.
            with suppress(OSError, RuntimeError):
                other.transport.write_eof()
        return self.transport.can_write_eof()

    def pause_writing(self) -> None:
        """Stop reading from the other socket while this one is full."""
        if self._other:
            self._other.transport.pause_reading()

    def resume_writing(self) -> None:
        """Read from the other socket again."""
        if self._other:
            self._other._read_on()

    def _read_on(self) -> None:
        if not self.transport.is_closing():
            self.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """Close the other socket too, after it has sent what it holds."""
        del exc
        self._on_close(self)
        self._close_other()

    def _close_other(self) -> None:
        # The two sockets refer to each other, so drop the reference to break the cycle.
        other, self._other = self._other, None
        if other:
            other.transport.close()
