"""TLS: its settings, and an in-memory session for transports that own their socket."""

import os
import ssl
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from pykvd.client.wire.reasons import reason
from pykvd.common.certificates import pem
from pykvd.common.certificates.common_name import common_name
from pykvd.common.files.directories import path_meant

ALPN = "h2"


def verifying_context(ca: str | Path | None = None) -> ssl.SSLContext:
    """A client's context that trusts the CAs in a PEM file, or else the system's.

    Unlike in Go the Common Name counts if there is no DNS name, as programs may rely on that.
    Raises OSError, PemError.
    """
    from pykvd.common.certificates import contexts  # noqa: PLC0415 - only with TLS

    context = contexts.new_client_context()
    contexts.trust(context, ca)
    key_log = os.environ.get("SSLKEYLOGFILE")
    # Honour SSLKEYLOGFILE in the same cases as Python's default context.
    if key_log and not ca and not sys.flags.ignore_environment:
        context.keylog_filename = key_log
    return context


class _Loaded(NamedTuple):
    """An SSL context, and the state of its certificate files when it was made."""

    context: ssl.SSLContext
    stamp: tuple[object, ...]


@dataclass(frozen=True)
class TLS:
    """A client's TLS settings: the PEM files of the trusted CAs, its certificate and its key.

    Without `ca` the system's CAs are trusted. `cert` and `key` go together. Files that
    change are read again for the next connection.
    """

    ca: str | Path | None = None
    """The CAs that the servers' certificates must come from."""
    cert: str | Path | None = None
    """The client's certificate, for servers that ask for one."""
    key: str | Path | None = None
    """The private key of `cert`."""
    server_name: str | None = None
    """The name expected in the server's certificate, if it is not the host of the endpoint."""
    verify: bool = True
    """False trusts any certificate: for tests only."""
    password: str | None = field(default=None, repr=False)
    """The passphrase of `key`, if that is encrypted."""
    _loaded: list[_Loaded] = field(default_factory=list, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if (self.cert is None) != (self.key is None):
            raise ValueError("tls: cert and key go together")
        for name in ("ca", "cert", "key"):
            path = getattr(self, name)
            if isinstance(path, str | Path) and str(path).startswith("~"):
                object.__setattr__(self, name, path_meant(path))

    @property
    def context(self) -> ssl.SSLContext:
        """The context for a new connection; raises ValueError for files that cannot be used.

        While changed files are unusable, the previous context stays in use.
        """
        stamp = tuple(map(pem.stamp, (self.ca, self.cert, self.key)))
        if not self._loaded or self._loaded[-1].stamp != stamp:
            try:
                self._loaded[:] = [_Loaded(self._load(), stamp)]
            except ValueError:
                if not self._loaded:
                    raise
        return self._loaded[-1].context

    def _common_name(self) -> str:
        """The user that servers take from `cert`; empty if there is none, or it cannot be read."""
        if self.cert is not None:
            with suppress(OSError):
                return common_name(pem.read_file(self.cert))
        return ""

    def _load(self) -> ssl.SSLContext:
        try:
            context = verifying_context(self.ca)
            if self.cert is not None and self.key is not None:
                pem.load_key_pair(context, self.cert, self.key, self.password)
        except OSError as error:
            roles = {str(self.key): "key", str(self.cert): "cert"}
            role = roles.get(str(error.filename), "ca")
            raise ValueError(f"tls: {role} {error.filename}: {error.strerror}") from None
        except pem.PemError as error:
            encrypted = f"tls: key {self.key} is encrypted: give its passphrase as password"
            raise ValueError(encrypted if error.fault == pem.ENCRYPTED else str(error)) from None
        if not self.verify:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols([ALPN])
        return context


class FlagTls(TLS):
    """TLS settings from a command's flags. As in etcd, an `http://` endpoint does without them."""


class TlsSession:
    """A TLS connection without a socket. Methods return what to write or what was read."""

    def __init__(self, context: ssl.SSLContext, server_name: str) -> None:
        self.failure = ""
        """Why the server ended the session, if it said so."""
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=server_name
        )

    def handshake(self, data: bytes) -> tuple[bool, bytes]:
        """Continue the handshake with received bytes; return whether it is done, and what to write.

        Raises:
            ssl.SSLError: no agreement, or the server speaks no HTTP/2.

        """
        self._incoming.write(data)
        try:
            self._session.do_handshake()
        except ssl.SSLWantReadError:
            return False, self._outgoing.read()
        if self._session.selected_alpn_protocol() not in {ALPN, None}:
            raise ssl.SSLError("the server does not speak HTTP/2")
        return True, self._outgoing.read()

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt bytes; returns what to write."""
        if data:
            self._session.write(data)
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> tuple[bytes, bool]:
        """The plain bytes in what was received, and whether the server has closed the session."""
        if data:
            self._incoming.write(data)
        pieces = []
        try:
            while piece := self._session.read(1 << 18):
                pieces.append(piece)
        except ssl.SSLWantReadError:
            return b"".join(pieces), False
        except ssl.SSLError as error:  # closed by the server, or corrupt: nothing more will come
            if not isinstance(error, ssl.SSLZeroReturnError):
                self.failure = reason(error)
            return b"".join(pieces), True
        return b"".join(pieces), True
