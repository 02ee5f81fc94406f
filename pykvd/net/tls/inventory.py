"""Parses a server's certificates and CAs: when they expire, and which ones OpenSSL refuses."""

from __future__ import annotations

import warnings
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.common.certificates import keyusage
from pykvd.common.files import layout
from pykvd.common.logs import get_logger
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.loaded import read_certificates

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from cryptography import x509

    from pykvd.config import Config

#: The shortest usable RSA key. OpenSSL's security level 2, which Python sets, refuses shorter keys.
MIN_RSA_BITS: Final = 2048
_OPTIONS: Final = ("cert_file", "client_cert_file", "trusted_ca_file")

_log = get_logger("tls")


class Certificate(NamedTuple):
    """A parsed certificate. `expires` is in seconds since the epoch; `key` is its public key."""

    der: bytes
    subject: str
    issuer: str
    serial: str
    expires: float
    key: bytes
    #: Why OpenSSL refuses connections that depend on this certificate; empty if it is strong
    #: enough.
    weakness: str


def member_files(config: Config) -> dict[str, str]:
    """The paths of a member's certificate files, by flag."""
    files: dict[str, str] = {}
    for side, prefix in (("client", ""), ("peer", "peer_")):
        files |= {prefix + name: getattr(config, prefix + name) for name in _OPTIONS}
        if getattr(config, prefix + "auto_tls") and not files[prefix + "cert_file"]:
            generated = Path(config.data_dir, layout.FIXTURES, side, "cert.pem")
            files[prefix + "auto_tls"] = str(generated)
    return {name.replace("_", "-"): path for name, path in files.items() if path}


def parse_all(certificates: Iterable[bytes]) -> list[Certificate]:
    """Parse certificates in DER. Malformed certificates are skipped: loading them reports them."""
    return [each for each in map(_parse, certificates) if each is not None]


# The result is cached, because each scrape of the metrics parses the same certificates again.
@lru_cache(maxsize=1024)
def _parse(der: bytes) -> Certificate | None:
    from cryptography import exceptions, x509  # noqa: PLC0415 - heavy, and only with TLS
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat  # noqa: PLC0415

    try:
        # Bundles of public CAs contain irregular certificates, for which `cryptography` would print
        # warnings.
        with warnings.catch_warnings(action="ignore"):
            found = x509.load_der_x509_certificate(der)
            return Certificate(
                der=der,
                subject=found.subject.rfc4514_string(),
                issuer=found.issuer.rfc4514_string(),
                serial=f"{found.serial_number:x}",
                expires=found.not_valid_after_utc.timestamp(),
                key=found.public_key().public_bytes(
                    Encoding.DER, PublicFormat.SubjectPublicKeyInfo
                ),
                weakness=_weakness(found),
            )
    except (ValueError, exceptions.UnsupportedAlgorithm, x509.InvalidVersion):
        return None


def _weakness(certificate: x509.Certificate) -> str:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey  # noqa: PLC0415

    key = certificate.public_key()
    digest = certificate.signature_hash_algorithm
    if isinstance(key, RSAPublicKey) and key.key_size < MIN_RSA_BITS:
        return f"its RSA key has {key.key_size} bits; at least {MIN_RSA_BITS} are needed"
    if digest and digest.name in {"md5", "sha1"} and certificate.issuer != certificate.subject:
        return f"it is signed with {digest.name.upper()}; at least SHA-256 is needed"
    return ""


def check_strength(files: Mapping[str, str]) -> None:
    """Log a warning for a weak CA; raise TlsError if the server's own certificate is weak."""
    for flag, path in files.items():
        for each in parse_all(read_certificates(path)):
            if each.weakness:
                text = f"--{flag}: the certificate of {each.subject!r} is refused: {each.weakness}"
                if not flag.endswith(("ca-file", "cacert")):
                    raise TlsError(f"tls: {text}")
                _log.warn(f"{text}; so are all that it has issued", path=path)
    if files and not keyusage.is_supported():
        _log.warn(
            "this build of Python refuses certificates with anyExtendedKeyUsage, and client "
            "certificates whose keyUsage lacks digitalSignature",
            advice="use a CPython that has ctypes and a shared OpenSSL",
        )
