"""TLS for listeners and for clients: the context and the checks of each connection."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.common.cycles import drop_traceback, outcome
from pykvd.net.tls.addresses import names_to_look_up
from pykvd.net.tls.certificate import PeerCertificate, peer_certificate
from pykvd.net.tls.context import client_context, client_key_pair, server_context
from pykvd.net.tls.errors import TlsError, reason
from pykvd.net.tls.loaded import LoadedFile, ReloadedContext
from pykvd.net.tls.revocation import RevocationList

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable

    from pykvd.net.tls.layer import TlsLayer
    from pykvd.net.tls.settings import TlsSettings


class _CertificateRules:
    """Rules for the certificate of the other end, the same for listeners and clients."""

    def __init__(self, settings: TlsSettings) -> None:
        self.settings = settings
        self._revoked = RevocationList(settings.crl_file) if settings.crl_file else None

    def check(self, connection: ssl.SSLObject) -> PeerCertificate | None:
        """The certificate of the other end, None if it was not asked for. Raises TlsError."""
        certificate = peer_certificate(connection)
        if certificate is not None and self._revoked is not None:
            self._revoked.check(certificate.chain)
        return certificate

    def close_when_revoked(self, layer: TlsLayer) -> None:
        """Have a connection closed if a later revocation list names its checked certificate."""
        if self._revoked is not None and layer.certificate is not None and not layer.gone:
            self._revoked.watch(layer, layer.certificate)

    def _check_allowed(self, certificate: PeerCertificate) -> None:
        settings = self.settings
        names = settings.allowed_cns
        hosts = settings.allowed_hostnames
        if (names and certificate.common_name not in names) or (
            hosts and not any(map(certificate.is_valid_for, hosts))
        ):
            raise TlsError("client certificate authentication failed")


class TlsServer(_CertificateRules):
    """The TLS context and client checks of listeners. `kind` (`client`, `peer`) is for logs."""

    def __init__(self, settings: TlsSettings, kind: str) -> None:
        """Load the TLS files in `settings`, and build the listeners' context. Raises TlsError."""
        super().__init__(settings)
        self.kind = kind
        self._context = _reloaded_context(
            lambda: server_context(settings), settings, "peer-" if kind == "peer" else ""
        )

    def loaded_files(self) -> list[LoadedFile]:
        """Return the state of the TLS files that the next accepted connection would use."""
        files = self._context.files()
        if self._revoked and self.settings.verifies_clients:
            files.append(self._revoked.file(f"{self.kind}-crl-file"))
        return files

    def context(self) -> ssl.SSLContext:
        """The context for the next connection, with the present content of the files."""
        return self._context.get()

    def check(self, connection: ssl.SSLObject) -> PeerCertificate | None:
        """Return the client's certificate. Raises TlsError if it is not accepted."""
        certificate = super().check(connection)
        if certificate is not None:
            self._check_allowed(certificate)
        elif self.settings.verifies_clients:
            raise TlsError("tls: client didn't provide a certificate")
        return certificate

    def names_to_look_up(
        self, certificate: PeerCertificate | None, address: str
    ) -> tuple[str, ...]:
        """Return the certificate's DNS names to match with the client's IP. Raises TlsError."""
        if certificate is None or not self.settings.check_client_address:
            return ()
        return names_to_look_up(certificate, address)


class TlsClient(_CertificateRules):
    """The TLS context and server checks of outgoing connections."""

    def __init__(self, settings: TlsSettings) -> None:
        """Build the client's TLS context now if `settings` names files. Raises TlsError."""
        super().__init__(settings)
        self._context: ReloadedContext | None = None
        if any((*client_key_pair(settings), settings.trusted_ca_file)):
            self.context()

    def context(self) -> ssl.SSLContext:
        """The context for the next connection, with the present content of the files."""
        if self._context is None:
            # Reading the system's CAs takes a while, so the context is not made until a connection
            # needs it.
            settings = self.settings
            self._context = _reloaded_context(
                lambda: client_context(settings), settings, "peer-", as_client=True
            )
        return self._context.get()

    def loaded_files(self) -> list[LoadedFile]:
        """Return the state of the TLS files that the next connection to a peer would use."""
        files = self._context.files() if self._context else []
        if self._revoked and not self.settings.self_signed:
            files.append(self._revoked.file("peer-crl-file"))
        return files

    def check(self, connection: ssl.SSLObject) -> PeerCertificate | None:
        """Return the server's certificate. Raises TlsError if it is not accepted."""
        certificate = super().check(connection)
        self._check_allowed(certificate or PeerCertificate())
        return certificate


def _reloaded_context(
    make: Callable[[], ssl.SSLContext],
    settings: TlsSettings,
    prefix: str,
    *,
    as_client: bool = False,
) -> ReloadedContext:
    """Make a TLS context that reloads changed files; `prefix` begins their flags' names."""
    if as_client and settings.client_cert_file:
        certificate = {f"{prefix}client-cert-file": settings.client_cert_file}
        key = {f"{prefix}client-key-file": settings.client_key_file}
    elif settings.self_signed:
        certificate = {f"{prefix}auto-tls": settings.cert_file}
        key = {f"{prefix}auto-tls": settings.key_file}
    else:
        certificate = {f"{prefix}cert-file": settings.cert_file}
        key = {f"{prefix}key-file": settings.key_file}
    trusted = {f"{prefix}trusted-ca-file": settings.trusted_ca_file}
    return ReloadedContext(make, certificates=certificate | trusted, keys=key)


class Dialler:
    """Runs a client's TLS handshake. Connect with `TlsLayer(dialler)`, then await `handshake`."""

    def __init__(self, tls: TlsClient, hostname: str) -> None:
        """Prepare a handshake that checks the server's certificate against `hostname`.

        A server name in the settings of `tls` takes precedence.
        """
        self._tls = tls
        self._hostname = tls.settings.server_name or hostname
        self._done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def handshake(self, layer: TlsLayer, protocol: asyncio.Protocol) -> None:
        """Wait for the handshake and attach `protocol`; raises TlsError if it fails.

        If the caller is cancelled, the connection is dropped.
        """
        try:
            await outcome(self._done)
        except BaseException:
            layer.abort()
            raise
        if layer.gone:
            raise TlsError("tls: handshake failed: EOF")
        layer.attach(protocol)

    # The `Handshaker` methods, which the connection's `TlsLayer` calls.

    def connected(self, layer: TlsLayer) -> None:
        """Start the handshake on the connected socket."""
        try:
            layer.wrap(self._tls.context(), server_side=False, hostname=self._hostname)
            layer.step()
        except TlsError as error:
            self._fail(error)

    def readable(self, layer: TlsLayer) -> None:
        """Continue the handshake."""
        if self._done.done():
            return
        try:
            if layer.step():
                layer.certificate = self._tls.check(layer.ssl_object)
                self._tls.close_when_revoked(layer)
                self._done.set_result(None)
        except TlsError as error:
            self._fail(error)

    def lost(self, layer: TlsLayer, error: Exception | None) -> None:
        """Fail the handshake: the server closed the connection."""
        del layer
        text = reason(error) if error else "EOF"
        self._fail(TlsError(f"tls: handshake failed: {text}"))

    def _fail(self, error: TlsError) -> None:
        if not self._done.done():
            drop_traceback(error)
            self._done.set_exception(error)
            # Mark the exception as retrieved: the caller may have given up, and asyncio would log
            # it.
            self._done.exception()
