"""Makes `ssl.SSLContext`s from settings: versions, cipher suites, certificates, CAs."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from pykvd.common.certificates import pem
from pykvd.common.certificates.certificate_names import accept_names_like_go
from pykvd.common.certificates.keyusage import accept_usage_like_go
from pykvd.net.tls.ciphers import openssl_names
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.reloading import file_errors

if TYPE_CHECKING:
    from pykvd.net.tls.settings import TlsSettings

_VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}


def server_context(settings: TlsSettings) -> ssl.SSLContext:
    """Make the context of a listener. Raises TlsError.

    Sessions are never resumed, so that each handshake verifies the client again; connections last
    long enough.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _set_versions(context, settings)
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    with file_errors(settings.cert_file):
        pem.load_key_pair(context, settings.cert_file, settings.key_file)
    if settings.verifies_clients:
        context.verify_mode = ssl.CERT_REQUIRED
        _trust(context, settings.trusted_ca_file, ssl.Purpose.CLIENT_AUTH)
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


def client_context(settings: TlsSettings) -> ssl.SSLContext:
    """Make the context of a client. Raises TlsError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _set_versions(context, settings)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.hostname_checks_common_name = False
    certificate, key = client_key_pair(settings)
    if certificate:
        with file_errors(certificate):
            pem.load_key_pair(context, certificate, key)
    if settings.self_signed:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        _trust(context, settings.trusted_ca_file, ssl.Purpose.SERVER_AUTH)
        accept_names_like_go(context)
    context.set_alpn_protocols(["h2"])
    return context


def client_key_pair(settings: TlsSettings) -> tuple[str, str]:
    """The certificate and key files of a client; empty if there are none."""
    if settings.client_cert_file:
        return settings.client_cert_file, settings.client_key_file
    return settings.cert_file, settings.key_file


def _trust(context: ssl.SSLContext, path: str, purpose: ssl.Purpose) -> None:
    """Trust the CAs in a file, also intermediate ones as in Go, or else the system's."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    accept_usage_like_go(context)
    if not path:
        context.load_default_certs(purpose)
        return
    with file_errors(path):
        pem.load_ca(context, path)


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
