"""TLS between a socket and a protocol, on top of OpenSSL's state machine without I/O.

The event loops have such a layer too, but it does not report failed handshakes: neither to the
other end, which should get the alert, nor to us (docs/adr/0006-tls.md).
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import TYPE_CHECKING, Any, Protocol, cast

from pykvd.net.tls.errors import TlsError, reason

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.tls.certificate import PeerCertificate

RECORD_BYTES = 16 << 10
"""Most bytes in one record (RFC 8446 5.1)."""
UNASKED_BYTES = 1 << 10
"""Most bytes of responses to key updates (about forty) for a client that sends no data.

They would fill memory if the client does not read them.
"""
REFUSAL_LINGER_S = 1.0
"""Seconds for the other end to read the alert with the reason."""


class Handshaker(Protocol):
    """The interface of the client or server code that drives a `TlsLayer`'s handshake."""

    def connected(self, layer: TlsLayer) -> None:
        """Start the handshake: the socket is connected."""

    def readable(self, layer: TlsLayer) -> None:
        """Continue with `step`: data was received."""

    def lost(self, layer: TlsLayer, error: Exception | None) -> None:
        """The socket was closed before `attach`; this is the last call."""


class TlsLayer(asyncio.Transport, asyncio.Protocol):
    """Encrypts a connection: it is the socket's protocol, and the attached protocol's transport.

    Invariant: encrypted data is passed to the socket before a method returns, so there is no other
    write buffer.
    """

    def __init__(self, handshaker: Handshaker) -> None:
        super().__init__()
        self.certificate: PeerCertificate | None = None
        """The other end's certificate, once it is verified."""
        self.common_name = ""
        """The client's name by its certificate, if that logs it in."""
        self.on_close: list[Callable[[], None]] = []
        """Called when the socket is closed."""
        self.peername: object = None
        """The other end's address, kept for the log after the socket is closed."""
        self.gone = False
        """Whether the socket is closed."""
        self.refused = False
        """Whether this end refused the handshake."""
        self._handshaker = handshaker
        self._socket: asyncio.Transport
        self._protocol: asyncio.Protocol | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._object: ssl.SSLObject
        self._wrapped = False
        self._unasked = 0
        self._error: Exception | None = None
        self._ended = False
        self._cut: asyncio.TimerHandle | None = None

    @property
    def remote_address(self) -> str:
        """The other end's host and port for the log; "@" on a unix socket."""
        peer = self.peername
        return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "@"

    # The methods that the `Handshaker` calls to run the handshake.

    @property
    def ssl_object(self) -> ssl.SSLObject:
        """OpenSSL's view of the connection, once it is wrapped."""
        return self._object

    def wrap(self, context: ssl.SSLContext, *, server_side: bool, hostname: str = "") -> None:
        """Set up TLS as a server or a client. Raises TlsError for an invalid host name."""
        try:
            self._object = context.wrap_bio(
                self._incoming, self._outgoing, server_side, hostname or None
            )
        except (ssl.SSLError, ValueError) as error:
            raise TlsError(reason(error)) from error
        self._wrapped = True
        self._encrypt: Callable[[bytes | bytearray | memoryview], int] = self._object.write
        self._decrypt: Callable[[int], bytes] = self._object.read

    def step(self) -> bool:
        """Continue the handshake; returns whether it is complete. Raises TlsError if it fails."""
        try:
            self._object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except (OSError, ValueError) as error:
            raise TlsError(reason(error)) from error
        finally:
            # Flush even after a failure, because OpenSSL may have an alert to send.
            self._flush()
        # The handshake is complete, so for speed read and write through the C object directly,
        # without the two Python wrappers of `ssl.SSLObject`.
        native = cast("Any", self._object)._sslobj
        self._encrypt = native.write
        self._decrypt = native.read
        return True

    def attach(self, protocol: asyncio.Protocol) -> None:
        """Attach `protocol` after a successful handshake."""
        self._protocol = protocol
        protocol.connection_made(self)
        if self._incoming.pending and not self._ended:
            self._read()

    def refuse(self) -> None:
        """Close a rejected connection, after giving the other end time to read the TLS alert."""
        self.refused = self._ended = True
        if self._cut is not None or self._socket.is_closing():
            return
        loop = asyncio.get_running_loop()
        self._cut = loop.call_later(REFUSAL_LINGER_S, self._socket.abort)
        # Closing a socket with unread input would reset it and lose the alert.
        self._socket.resume_reading()
        self._end_output()

    def drop(self, error: TlsError) -> None:
        """Close at once, with this reason for the log."""
        self._error = error
        self.abort()

    # The methods of asyncio.Protocol, which the underlying socket calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the socket and notify the handshaker."""
        self._socket = cast("asyncio.Transport", transport)
        self.peername = transport.get_extra_info("peername")
        self._handshaker.connected(self)

    def data_received(self, data: bytes) -> None:
        """Process received records."""
        if self._ended:
            return
        self._incoming.write(data)
        if self._protocol is None:
            self._handshaker.readable(self)
        else:
            self._read()

    def eof_received(self) -> bool:
        """Handle the socket's EOF. The protocol's framing shows whether data is missing."""
        if self._protocol is not None and not self._ended:
            self._protocol.eof_received()
        return False

    def pause_writing(self) -> None:
        """Tell the protocol that the socket's buffer is full."""
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Tell the protocol that the socket's buffer has room."""
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the closed socket to the protocol, or to the handshaker."""
        self.gone = self._ended = True
        while self.on_close:
            self.on_close.pop()()
        if self._cut is not None:
            self._cut.cancel()
        error = self._error or exc
        if self._protocol is None:
            self._handshaker.lost(self, error)
        else:
            self._protocol.connection_lost(error)
        self._free()

    def _free(self) -> None:
        """Release OpenSSL's state, which is large, and the reference cycles with the protocol.

        The garbage collector may not run for hours.
        """
        self._protocol = None
        if self._wrapped:
            self._wrapped = False
            del self._object, self._encrypt, self._decrypt
        self._incoming = self._outgoing = ssl.MemoryBIO()

    def _read(self) -> None:
        """Decrypt all complete records and pass them on together."""
        incoming = self._incoming
        decrypt = self._decrypt
        chunks = []
        closed = False
        try:
            # Each read returns a whole TLS record, so no decrypted data stays behind in OpenSSL.
            # Stop when no input is pending: another read would raise, which costs more than a read.
            while incoming.pending:
                chunk = decrypt(RECORD_BYTES)
                if not chunk:
                    closed = True
                    break
                chunks.append(chunk)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            closed = True
        except OSError as error:
            self._fail(error)
        if chunks and self._protocol is not None:
            self._protocol.data_received(chunks[0] if len(chunks) == 1 else b"".join(chunks))
            self._unasked = 0
        if self._outgoing.pending:
            self._send_own_messages()
        if closed and not self._ended:
            if self._protocol is not None:
                self._protocol.eof_received()
            self.close()

    def _send_own_messages(self) -> None:
        """Send OpenSSL's responses to key updates; drop a client that causes too many of them."""
        self._unasked += self._outgoing.pending
        self._flush()
        if self._unasked > UNASKED_BYTES:
            self.drop(TlsError("tls: too many non-advancing records"))

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._socket.write(self._outgoing.read())

    def _fail(self, error: OSError) -> None:
        """Close after a TLS error or an alert from the other end."""
        self._error = TlsError(reason(error))
        self._ended = True
        self._flush()
        self._socket.close()

    # The methods of asyncio.Transport, which the attached protocol calls.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send."""
        if self._ended or not data:
            return
        try:
            size = self._encrypt(data)
            # OpenSSL may encrypt only one record per call, so loop until all data is written.
            if size < len(data):
                view = memoryview(data)
                while size < len(view):
                    size += self._encrypt(view[size:])
        except OSError as error:
            self._fail(error)
            return
        self._socket.write(self._outgoing.read())

    def can_write_eof(self) -> bool:
        """Return True: each direction can be closed separately."""
        return True

    def write_eof(self) -> None:
        """End our direction, by close_notify and on the socket; reading continues."""
        if self._ended:
            return
        self._send_close_notify()
        self._ended = True
        if not self._socket.is_closing():
            self._end_output()

    def _end_output(self) -> None:
        try:
            self._socket.write_eof()
        except OSError:
            # Closing our direction fails if the other end has already reset the connection.
            self._socket.abort()

    def close(self) -> None:
        """Close once everything is written."""
        if not self._ended:
            self._send_close_notify()
            self._ended = True
        self._socket.close()

    def abort(self) -> None:
        """Close the socket at once."""
        self._ended = True
        self._socket.abort()

    def _send_close_notify(self) -> None:
        # `unwrap` sends our close_notify, and then raises because the other end's close_notify has
        # not arrived, and may never arrive. That error is harmless.
        with contextlib.suppress(OSError, ValueError):
            self._object.unwrap()
        self._flush()

    def is_closing(self) -> bool:
        """Whether the connection is closing, so that nothing more can be sent."""
        return self._ended or self._socket.is_closing()

    def pause_reading(self) -> None:
        """Stop reading the socket."""
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Read the socket again."""
        self._socket.resume_reading()

    def is_reading(self) -> bool:
        """Whether the socket is read."""
        return self._socket.is_reading()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Switch the connection to another protocol."""
        self._protocol = cast("asyncio.Protocol", protocol)

    def get_protocol(self) -> asyncio.BaseProtocol:
        """The attached protocol."""
        assert self._protocol is not None
        return self._protocol

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the socket's write buffer, which is the only one."""
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Encrypted bytes that the kernel has not taken."""
        return self._socket.get_write_buffer_size()

    def get_write_buffer_limits(self) -> tuple[int, int]:
        """Return the limits of the socket's write buffer."""
        return self._socket.get_write_buffer_limits()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """`ssl_object`, `common_name`, and the socket's own information."""
        if name == "ssl_object":
            return self._object if self._wrapped else default
        if name == "common_name":
            return self.common_name
        return self._socket.get_extra_info(name, default)
