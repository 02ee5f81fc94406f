"""Describes what a file holds when it is not the PEM file that TLS needs."""

from typing import Final

CERTIFICATE: Final = "CERTIFICATE"
PRIVATE_KEY: Final = "PRIVATE KEY"


def is_der(data: bytes) -> bool:
    """Whether `data` looks like a certificate or key in DER: a SEQUENCE, and no PEM block."""
    return data.startswith(b"0") and b"-----BEGIN" not in data


def pem_fault(data: bytes, kind: str) -> str:
    """Return why `data` has no block of `kind` (CERTIFICATE, PRIVATE_KEY); empty if it has one."""
    if b"-----BEGIN" not in data:
        return "it is DER, not PEM" if is_der(data) else "it is not a PEM file"
    if f"{kind}-----".encode() in data:
        return ""
    other = PRIVATE_KEY if kind == CERTIFICATE else CERTIFICATE
    if f"{other}-----".encode() in data:
        return f"it holds a {other.lower()}, not a {kind.lower()}"
    return f"it holds no {kind.lower()}"
