"""The TLS settings of a server for its clients or for its peers."""

from __future__ import annotations

from typing import NamedTuple

LATEST = ""
"""A `max_version` that sets no limit."""


class TlsSettings(NamedTuple):
    """TLS settings of one side. Files are PEM paths, read at setup and again when they change.

    cert_file, key_file: this end's certificate as a server.
    client_cert_file, client_key_file: its certificate as a client; by default the former two.
    trusted_ca_file: the CAs for the other end's certificates; by default the system's.
    client_cert_auth: whether clients need a certificate, whose CN is then their user name.
    crl_file: revoked certificates, by serial number; PEM or DER.
    allowed_cns: the other end's CN must be one of them, unless there are none.
    allowed_hostnames: its certificate must be valid for one of them, unless there are none.
    server_name: the name in a server's certificate; by default the host in the URL.
    check_client_address: whether a client's SANs, if any, must name the address it comes from.
    self_signed: the certificate was generated, and those of others are not verified.
    cipher_suites: for TLS 1.2, by Go's names; none means the usual ones.
    min_version, max_version: TLS1.2 or TLS1.3; the latter may be `LATEST`.
    """

    cert_file: str = ""
    key_file: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    crl_file: str = ""
    allowed_cns: tuple[str, ...] = ()
    allowed_hostnames: tuple[str, ...] = ()
    server_name: str = ""
    check_client_address: bool = False
    self_signed: bool = False
    cipher_suites: tuple[str, ...] = ()
    min_version: str = "TLS1.2"
    max_version: str = LATEST

    @property
    def verifies_clients(self) -> bool:
        """Whether clients need a certificate, which a trusted_ca_file implies."""
        return self.client_cert_auth or bool(self.trusted_ca_file)
