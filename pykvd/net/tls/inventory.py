"""The certificates in a server's own files: when they expire, and which ones OpenSSL refuses."""

from __future__ import annotations

import re
import warnings
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.common.certificates import keyusage
from pykvd.common.logs import get_logger
from pykvd.net.tls.errors import TlsError
from pykvd.net.tls.reloading import read_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from cryptography import x509

    from pykvd.config import Config

#: OpenSSL's security level 2, which Python sets, refuses shorter keys.
MIN_RSA_BITS: Final = 2048
_BLOCK: Final = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_OPTIONS: Final = ("cert_file", "client_cert_file", "trusted_ca_file")

_log = get_logger("tls")


class Listed(NamedTuple):
    """A certificate in the file of a flag. `expires` is in seconds since the epoch."""

    flag: str
    subject: str
    serial: str
    expires: float
    #: Why connections that depend on it fail; empty if they do not.
    weakness: str


def member_files(config: Config) -> dict[str, str]:
    """The paths of a member's certificate files, by flag."""
    files: dict[str, str] = {}
    for side, prefix in (("client", ""), ("peer", "peer_")):
        files |= {prefix + name: getattr(config, prefix + name) for name in _OPTIONS}
        if getattr(config, prefix + "auto_tls") and not files[prefix + "cert_file"]:
            files[prefix + "auto_tls"] = str(Path(config.data_dir, "fixtures", side, "cert.pem"))
    return {name.replace("_", "-"): path for name, path in files.items() if path}


def certificates(files: Mapping[str, str]) -> Iterator[Listed]:
    """Read the certificates in `files` (flag to path). Skips bad files: loading reports those."""
    for flag, path in files.items():
        with suppress(TlsError):
            for block in dict.fromkeys(_BLOCK.findall(read_bytes(path))):
                yield from _read(flag, block)


@lru_cache(maxsize=1024)  # each scrape of the metrics reads the files
def _read(flag: str, block: bytes) -> list[Listed]:
    from cryptography import exceptions, x509  # noqa: PLC0415 - heavy, and only with TLS

    try:
        # Bundles of public CAs have certificates whose form the library warns of.
        with warnings.catch_warnings(action="ignore"):
            found = x509.load_pem_x509_certificate(block)
            subject, serial = found.subject.rfc4514_string(), f"{found.serial_number:x}"
            expires = found.not_valid_after_utc.timestamp()
            return [Listed(flag, subject, serial, expires, _weakness(found))]
    except (ValueError, exceptions.UnsupportedAlgorithm, x509.InvalidVersion):
        return []


def _weakness(certificate: x509.Certificate) -> str:
    from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey  # noqa: PLC0415

    key, digest = certificate.public_key(), certificate.signature_hash_algorithm
    if isinstance(key, RSAPublicKey) and key.key_size < MIN_RSA_BITS:
        return f"its RSA key has {key.key_size} bits; at least {MIN_RSA_BITS} are needed"
    if digest and digest.name in {"md5", "sha1"} and certificate.issuer != certificate.subject:
        return f"it is signed with {digest.name.upper()}; at least SHA-256 is needed"
    return ""


def check_strength(files: Mapping[str, str]) -> None:
    """Log weak certificates; raises TlsError if the server itself would present one."""
    for each in certificates(files):
        if each.weakness:
            text = f"--{each.flag}: the certificate of {each.subject!r} is refused: {each.weakness}"
            if not each.flag.endswith(("ca-file", "cacert")):
                raise TlsError(f"tls: {text}")
            _log.warn(f"{text}; so are all that it has issued", path=files[each.flag])
    if files and not keyusage.is_supported():
        _log.warn(
            "this build of Python refuses certificates with anyExtendedKeyUsage, and client "
            "certificates whose keyUsage lacks digitalSignature",
            advice="use a CPython that has ctypes and a shared OpenSSL",
        )
