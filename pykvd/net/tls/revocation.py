"""Revocation lists, which refuse new connections and close open ones (RFC 5280, section 5)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.logs import get_logger
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.loaded import LoadedFile, fingerprint
from pykvd.net.tls.reloading import Reloaded, read_bytes

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cryptography.x509 import CertificateRevocationList

    from pykvd.net.tls.certificate import PeerCertificate
    from pykvd.net.tls.layer import TlsLayer

#: Seconds between two checks for a changed file, while connections are open.
POLL_S = 1.0
_PEM_BEGIN = b"-----BEGIN X509 CRL-----"
_PEM_END = b"-----END X509 CRL-----"

_log = get_logger("tls")


class RevocationList:
    """The revoked certificates of a CRL file. The list's signature is ignored."""

    def __init__(self, path: str) -> None:
        """Load the revocation list from a PEM or DER file. Raises TlsError."""
        # Fail closed: every new connection is refused while the revocation list cannot be read.
        self._revoked = Reloaded(
            (path,), lambda: read_revoked(read_bytes(path)), keep_last_good=False
        )
        #: The content against which all open connections have been checked.
        self._enforced = self._revoked.get()
        #: The open connections of each certificate, in a dict as ordered set.
        self._connections: dict[PeerCertificate, dict[TlsLayer, None]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def file(self, flag: str) -> LoadedFile:
        """Return the state of the CRL file against which the next connection would be checked."""
        try:
            return LoadedFile(flag, fingerprint=self._revoked.get().fingerprint)
        except TlsError:
            return LoadedFile(flag, reload_failed=True, fingerprint="unusable")

    def check(self, chain: Iterable[bytes]) -> None:
        """Raise TlsError if a certificate of the chain (DER) is revoked, or the list is missing.

        As in etcd, only serial numbers count, whichever CA the list is from.
        """
        revoked = self._revoked.get().serials
        if not revoked:
            return
        for encoded in chain:
            serial = serial_number(encoded)
            if serial in revoked:
                raise _revoked_error(serial)

    def watch(self, layer: TlsLayer, certificate: PeerCertificate) -> None:
        """Close a connection as soon as the file names `certificate`, or a CA of its chain."""
        self._connections.setdefault(certificate, {})[layer] = None
        layer.on_close.append(partial(self._forget, layer, certificate))
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(POLL_S, self._poll)

    def _forget(self, layer: TlsLayer, certificate: PeerCertificate) -> None:
        layers = self._connections[certificate]
        del layers[layer]
        if not layers:
            del self._connections[certificate]
        if not self._connections and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _poll(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(POLL_S, self._poll)
        try:
            revoked = self._revoked.get()
        except TlsError:
            # An unreadable file names nobody; it may be half written. `get` has logged the reason.
            return
        if revoked is self._enforced:
            return
        self._enforced = revoked
        for certificate, layers in list(self._connections.items()):
            # A certificate that only OpenSSL can parse is not known to be revoked.
            with suppress(TlsError, ValueError):
                _close_if_revoked(list(layers), certificate, revoked)


class Revoked(NamedTuple):
    """The content of a CRL file: each list with its serial numbers, and all numbers together."""

    lists: list[tuple[CertificateRevocationList, frozenset[int]]]
    serials: frozenset[int]
    fingerprint: str

    def named_by_issuer(self, chain: Iterable[bytes]) -> list[int]:
        """The serial numbers in `chain` that their own issuer's list has. Raises ValueError."""
        from cryptography import x509  # noqa: PLC0415

        own, *authorities = map(x509.load_der_x509_certificate, chain)
        # A root cannot revoke itself: in its list, its number means a certificate that it issued.
        revocable = [own, *(each for each in authorities if each.issuer != each.subject)]
        return [
            each.serial_number
            for each in revocable
            for crl, serials in self.lists
            if crl.issuer == each.issuer and each.serial_number in serials
        ]


def _close_if_revoked(
    layers: list[TlsLayer], certificate: PeerCertificate, revoked: Revoked
) -> None:
    """Close the connections of one certificate if it is revoked. Raises TlsError, ValueError."""
    chain = certificate.chain
    listed = [each for each in map(serial_number, chain) if each in revoked.serials]
    if not listed:
        return
    # Two CAs may give out the same serial number, so the number alone is no proof.
    proven = revoked.named_by_issuer(chain)
    if not proven:
        _log.warn(
            "kept a connection whose serial number is in the list of another CA; "
            "new connections of this certificate are refused",
            common_name=certificate.common_name,
            serial=f"{listed[0]:x}",
        )
        return
    for layer in layers:
        _log.warn(
            "closed a connection whose certificate is revoked",
            remote_addr=layer.remote_address,
            common_name=certificate.common_name,
            serial=f"{proven[0]:x}",
        )
        layer.drop(_revoked_error(proven[0]))


def _revoked_error(serial: int) -> TlsError:
    return TlsError(f"transport: certificate serial {serial:x} revoked")


def read_revoked(data: bytes) -> Revoked:
    """Parse a revocation list in DER, or all lists in PEM. Raises TlsError."""
    from cryptography import x509  # noqa: PLC0415 - heavy, and only for those who revoke

    try:
        if b"-----BEGIN" in data:
            parsed = [x509.load_pem_x509_crl(each) for each in _pem_lists(data)]
        else:
            parsed = [x509.load_der_x509_crl(data)]
        lists = [(crl, frozenset(each.serial_number for each in crl)) for crl in parsed]
    except (ValueError, TypeError) as error:
        raise TlsError(f"x509: malformed crl: {error}") from None
    serials = frozenset(serial for _, own in lists for serial in own)
    return Revoked(lists, serials, fingerprint(b"%x" % each for each in serials))


def _pem_lists(data: bytes) -> list[bytes]:
    """Split a file before each list: `cryptography` reads only the first. Raises ValueError."""
    lists = [_PEM_BEGIN + rest for rest in data.split(_PEM_BEGIN)[1:]]
    if len(lists) != data.count(_PEM_END):
        raise ValueError("a list lacks its BEGIN or END line")
    # If the file has no PEM revocation list, pass the whole file to the parser, whose error then
    # says what it contains instead.
    return lists or [data]


def serial_number(certificate: bytes) -> int:
    """The serial number of a certificate in DER. Raises TlsError."""
    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.load_der_x509_certificate(certificate).serial_number
    except ValueError as error:
        raise TlsError(f"x509: malformed certificate: {error}") from None
