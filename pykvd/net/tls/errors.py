"""Errors of TLS, with the texts of etcd's logs."""

from __future__ import annotations

import ssl

_REASONS = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "tls: client didn't provide a certificate",
    "HTTP_REQUEST": "tls: first record does not look like a TLS handshake",
    "WRONG_VERSION_NUMBER": "tls: first record does not look like a TLS handshake",
    "UNSUPPORTED_PROTOCOL": "tls: no supported versions",
    "NO_SHARED_CIPHER": "tls: no cipher suite supported by both client and server",
    "UNEXPECTED_EOF_WHILE_READING": "EOF",
    "SSLV3_ALERT_BAD_CERTIFICATE": "remote error: tls: bad certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "remote error: tls: expired certificate",
    "SSLV3_ALERT_CERTIFICATE_REVOKED": "remote error: tls: revoked certificate",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "remote error: tls: unknown certificate",
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "remote error: tls: handshake failure",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "remote error: tls: unsupported certificate",
    "TLSV1_ALERT_UNKNOWN_CA": "remote error: tls: unknown certificate authority",
    "TLSV1_ALERT_PROTOCOL_VERSION": "remote error: tls: protocol version not supported",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "remote error: tls: certificate required",
}
#: Another name under which OpenSSL before 3.2 may report an alert of `_REASONS`.
_ALERTS = {
    "TLSV1_ALERT_CERTIFICATE_REQUIRED": _REASONS["TLSV13_ALERT_CERTIFICATE_REQUIRED"],
}
_UNTRUSTED = "x509: certificate signed by unknown authority"
#: OpenSSL's codes for rejected certificates (X509_V_ERR_...).
_VERIFICATION = {
    2: _UNTRUSTED,
    9: "x509: certificate has expired or is not yet valid",
    10: "x509: certificate has expired or is not yet valid",
    18: _UNTRUSTED,
    19: _UNTRUSTED,
    20: _UNTRUSTED,
    21: _UNTRUSTED,
    26: "x509: certificate specifies an incompatible key usage",
    66: "x509: the key of the certificate is too weak; RSA needs at least 2048 bits",
    67: "x509: the key of a CA is too weak; RSA needs at least 2048 bits",
}


class TlsError(OSError):
    """TLS failed: a file cannot be used, or the other end is not accepted.

    An OSError, like `ssl.SSLError`, so that code for failed connections handles it too.
    """


def reason(error: BaseException) -> str:
    """Describe in one line why a handshake or a connection failed."""
    if isinstance(error, ssl.SSLCertVerificationError):
        text = _VERIFICATION.get(error.verify_code) or f"x509: {error.verify_message}"
        return f"tls: failed to verify certificate: {text}"
    if isinstance(error, ssl.SSLZeroReturnError):
        # Python 3.11.2 raises SSLZeroReturnError for an abrupt end of the connection too.
        return "EOF"
    if isinstance(error, ssl.SSLError):
        name = error.reason or ""
        return _REASONS.get(name) or _ALERTS.get(name) or f"tls: {error.reason or error.strerror}"
    return str(error) or type(error).__name__
