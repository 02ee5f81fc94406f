"""Applies settings to TLS contexts: versions, cipher suites, certificates, CAs."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from pykvd.common.certificates import pem
from pykvd.common.certificates.contexts import new_client_context, new_server_context, trust
from pykvd.config.values import quote
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.reloading import file_errors

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.net.tls.settings import TlsSettings

_VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
TLS13 = frozenset(
    {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
)
OPENSSL = {
    "TLS_RSA_WITH_RC4_128_SHA": "RC4-SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA": "DES-CBC3-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA": "ECDHE-ECDSA-RC4-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA": "ECDHE-RSA-RC4-SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA": "ECDHE-RSA-DES-CBC3-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
}


def server_context(settings: TlsSettings) -> ssl.SSLContext:
    """Make the context of a listener. Raises TlsError.

    Sessions are never resumed, so that each handshake verifies the client again; connections last
    long enough.
    """
    context = new_server_context()
    _set_versions(context, settings)
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    with file_errors(settings.cert_file):
        pem.load_key_pair(context, settings.cert_file, settings.key_file)
    if settings.verifies_clients:
        with file_errors(settings.trusted_ca_file):
            trust(context, settings.trusted_ca_file)
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


def client_context(settings: TlsSettings) -> ssl.SSLContext:
    """Make the context of a client. Raises TlsError."""
    context = new_client_context()
    _set_versions(context, settings)
    context.hostname_checks_common_name = False
    certificate, key = client_key_pair(settings)
    if certificate:
        with file_errors(certificate):
            pem.load_key_pair(context, certificate, key)
    if settings.self_signed:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        with file_errors(settings.trusted_ca_file):
            trust(context, settings.trusted_ca_file)
    context.set_alpn_protocols(["h2"])
    return context


def client_key_pair(settings: TlsSettings) -> tuple[str, str]:
    """The certificate and key files of a client; empty if there are none."""
    if settings.client_cert_file:
        return settings.client_cert_file, settings.client_key_file
    return settings.cert_file, settings.key_file


def _set_versions(context: ssl.SSLContext, settings: TlsSettings) -> None:
    suites = openssl_names(settings.cipher_suites)
    context.minimum_version = _VERSIONS[settings.min_version]
    if settings.max_version:
        context.maximum_version = _VERSIONS[settings.max_version]
    if suites:
        try:
            context.set_ciphers(":".join(suites))
        except ssl.SSLError:
            raise TlsError("tls: none of the cipher suites is supported here") from None
    elif settings.cipher_suites:
        # Only suites of TLS 1.3 are given, so earlier versions cannot be used.
        context.minimum_version = ssl.TLSVersion.TLSv1_3


def openssl_names(names: Iterable[str]) -> list[str]:
    """The suites of TLS 1.2 among `names`, in order; raises TlsError for an unknown name.

    TLS 1.3 suites are known and not configurable, here as in Go.
    """
    found = []
    for name in names:
        if name in OPENSSL:
            found.append(OPENSSL[name])
        elif name not in TLS13:
            raise TlsError(f"unexpected TLS cipher suite {quote(name)}")
    return found
