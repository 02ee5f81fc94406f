"""Reads the verified certificate of the other end."""

from __future__ import annotations

import ssl
import time
from typing import Any, NamedTuple

from pykvd.common.certificates.certificate_names import is_valid_for, parse_address
from pykvd.common.certificates.keyusage import verified_chain
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.inventory import parse_all


class PeerCertificate(NamedTuple):
    """The other end's own certificate, after its chain was verified.

    common_name: the last CN of the subject, as Go reads it; "" without any.
    dns_names, ip_addresses: its subject alternative names of these kinds, the latter in the
        shortest form of each.
    chain: DER of this certificate and of its issuers.
    expires: its end, or the earlier end of an intermediate CA that came with it, in seconds since
        the epoch.
    """

    common_name: str = ""
    dns_names: tuple[str, ...] = ()
    ip_addresses: tuple[str, ...] = ()
    chain: tuple[bytes, ...] = ()
    expires: float = 0.0

    def is_valid_for(self, host: str) -> bool:
        """Whether an alternative name matches a host name or an IP address, as in Go."""
        return is_valid_for(host, self.dns_names, self.ip_addresses)


def peer_certificate(connection: ssl.SSLObject) -> PeerCertificate | None:
    """The other end's certificate; None if it was not requested or not verified.

    Raises TlsError for one that cannot be read.
    """
    try:
        fields: Any = connection.getpeercert()
        if not fields:
            return None
        _check_dates(connection, fields)
        return _read(fields, verified_chain(connection))
    except (ssl.SSLError, ValueError) as error:
        raise TlsError(f"tls: failed to parse certificate: {error}") from None


def _read(fields: Any, chain: tuple[bytes, ...]) -> PeerCertificate:
    common_name = ""
    for relative_name in fields.get("subject", ()):
        for key, value in relative_name:
            if key == "commonName":
                common_name = value
    names = fields.get("subjectAltName", ())
    # The chain ends at the first trusted CA, so all CAs before it are intermediates that the other
    # end has sent. Their expiry counts too.
    ends = [each.expires for each in parse_all(chain[1:-1])]
    ends.append(ssl.cert_time_to_seconds(fields["notAfter"]))
    return PeerCertificate(
        common_name,
        tuple(value for kind, value in names if kind == "DNS"),
        tuple(
            address
            for kind, value in names
            if kind == "IP Address" and (address := parse_address(value))
        ),
        chain,
        min(ends),
    )


def _check_dates(connection: ssl.SSLObject, fields: Any) -> None:
    """Reject a resumed session whose certificate has expired since it was verified."""
    if connection.session_reused and ssl.cert_time_to_seconds(fields["notAfter"]) < time.time():
        raise ValueError("x509: certificate has expired or is not yet valid")
