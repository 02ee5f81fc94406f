"""--auto-tls and --peer-auto-tls: generates a member's certificate, as etcd does."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from pykvd.common.files import durable
from pykvd.common.files.modes import make_private
from pykvd.common.logs import get_logger
from pykvd.common.platforms import open_descriptor
from pykvd.net.tls.errors import TlsError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

_DAYS_A_YEAR = 365
#: At startup, a generated certificate that expires within this time is replaced. The `doctor`
#: command advises a restart only a day after this period begins, so that the restart renews the
#: certificate even if clocks differ.
RENEW_BEFORE = timedelta(days=15)
_ORGANIZATION = "etcd"
_END = re.compile(rb"-----END [A-Z ]+-----")

_log = get_logger("tls")


@dataclass(frozen=True, slots=True)
class KeyPair:
    """The files of a certificate and its key."""

    certificate: str
    key: str


def self_signed(directory: Path, hosts: Sequence[str], years: int) -> KeyPair:
    """The key pair in `directory`, generated if it is missing or cut short.

    A pair that was generated here is also replaced when it has expired, or is about to.
    `hosts` are names and IP addresses for which it is valid. Raises TlsError.
    """
    if years == 0:
        raise TlsError("selfSignedCertValidity is invalid,it should be greater than 0")
    certificate = directory / "cert.pem"
    key = directory / "key.pem"
    pair = KeyPair(str(certificate.absolute()), str(key.absolute()))
    try:
        durable.make_directory(directory, 0o700, 0o700)
        make_private(directory)
        if _is_complete(certificate) and _is_complete(key) and not _is_due(certificate):
            return pair
        with contextlib.ExitStack() as stack:
            # Lock the directory: two processes that start at once must not leave the key of one
            # beside the certificate of the other.
            # Some file systems have no locks; then continue without the lock.
            with contextlib.suppress(OSError):
                stack.callback(os.close, lock := open_descriptor(directory, os.O_RDONLY))
                fcntl.flock(lock, fcntl.LOCK_EX)
            if _is_complete(certificate) and _is_complete(key):
                if _is_due(certificate):
                    _renew(certificate, key, hosts, years)
                return pair
            with contextlib.suppress(FileNotFoundError):
                os.unlink(certificate)
                _log.warn("the generated certificate or its key is incomplete", path=str(directory))
                durable.sync(directory)
            _write_new_pair(certificate, key, hosts, years)
            _use_new_pair(certificate, key)
    except (OSError, OverflowError, ValueError) as error:
        raise TlsError(f"cannot generate cert: {error}") from error
    return pair


def _is_complete(path: Path) -> bool:
    try:
        with open(path, "rb") as file:
            return _END.search(file.read()) is not None
    except (FileNotFoundError, NotADirectoryError):
        return False


def _is_due(path: Path) -> bool:
    """Whether pykvd generated this certificate and it expires soon; others are never renewed."""
    from cryptography import exceptions, x509  # noqa: PLC0415 - heavy
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415

    try:
        certificate = x509.load_pem_x509_certificate(path.read_bytes())
        certificate.verify_directly_issued_by(certificate)
        key = certificate.public_key()
    except (
        ValueError,
        TypeError,
        exceptions.InvalidSignature,
        exceptions.UnsupportedAlgorithm,
        x509.InvalidVersion,
    ):
        return False
    is_generated = (
        not path.is_symlink()
        and certificate.subject.rfc4514_string() == f"O={_ORGANIZATION}"
        and isinstance(key, ec.EllipticCurvePublicKey)
        and isinstance(key.curve, ec.SECP256R1)
    )
    return is_generated and certificate.not_valid_after_utc < datetime.now(UTC) + RENEW_BEFORE


def _renew(certificate: Path, key: Path, hosts: Sequence[str], years: int) -> None:
    """Replace the pair. On a full disk the old pair stays, so that the member can still start."""
    try:
        _write_new_pair(certificate, key, hosts, years)
    except OSError as error:
        _log.warn("cannot renew the generated certificate", path=str(certificate), error=str(error))
        return
    _log.warn("replacing the generated certificate, which is at its end", path=str(certificate))
    # Delete the old certificate first, so that a crash cannot leave it beside the new key. If the
    # certificate is missing, the next start generates another pair.
    os.unlink(certificate)
    durable.sync(certificate.parent)
    _use_new_pair(certificate, key)


def _new(path: Path) -> Path:
    return path.with_name(f"{path.name}.new")


def _write_new_pair(
    certificate_file: Path, key_file: Path, hosts: Sequence[str], years: int
) -> None:
    """Generate a pair, and write it beside the files that it will replace."""
    from cryptography import x509  # noqa: PLC0415 - heavy
    from cryptography.hazmat.primitives import hashes  # noqa: PLC0415

    from pykvd.net.tls.issuing import certificate_pem, draft, key_pem, new_key  # noqa: PLC0415

    key = new_key()
    now = datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, _ORGANIZATION)])
    validity = now, now + timedelta(days=years * _DAYS_A_YEAR)
    unsigned = draft(key, name, validity, [x509.OID_SERVER_AUTH], hosts)
    certificate = unsigned.issuer_name(name).sign(key, hashes.SHA256())
    _log.warn(
        "automatically generate certificates",
        certificate_validity_bound_not_after=certificate.not_valid_after_utc.isoformat(),
    )
    durable.write_file(_new(key_file), key_pem(key), 0o600)
    durable.write_file(_new(certificate_file), certificate_pem(certificate), 0o644)


def _use_new_pair(certificate: Path, key: Path) -> None:
    # Rename the key first, so that an existing certificate implies an existing key.
    durable.rename(_new(key), key)
    _log.info("created key file", path=str(key.absolute()))
    durable.rename(_new(certificate), certificate)
    _log.info("created cert file", path=str(certificate.absolute()))
