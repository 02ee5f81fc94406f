"""The cluster's certificate authority: a new or an existing one, and what it signs."""

import secrets
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from pykvctl.errors import CommandError
from pykvd.common.files.text import as_utf8
from pykvd.net.tls.issuing import certificate_pem, draft, key_pem, new_key

CA_LIFE = timedelta(days=3650)
#: New certificates are valid from this long ago, for machines whose clocks are behind.
BACKDATE = timedelta(hours=1)
#: The smallest RSA key, in bits, that members accept.
MIN_RSA_BITS = 2048


class ExpiredError(CommandError):
    """The certificate of a CA has expired, so the CA can sign nothing that members accept."""


class Authority(NamedTuple):
    """A certificate authority: its certificate, its private key, and the key's file content.

    `key_file` is the key as it is stored, so an encrypted key stays encrypted.
    """

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
    key_file: bytes

    @classmethod
    def new(cls) -> Self:
        """Create a CA with a unique name, because during a rotation two CAs share one file."""
        key = new_key()
        now = datetime.now(UTC)
        name = _name(f"pykvd-ca-{secrets.token_hex(4)}")
        unsigned = draft(key, name, (now - BACKDATE, now + CA_LIFE), []).issuer_name(name)
        return cls(unsigned.sign(key, hashes.SHA256()), key, key_pem(key))

    @classmethod
    def load(cls, certificates: Path, key: Path, ask: Callable[[str], str]) -> Self:
        """Load the CA whose certificate matches the key file; `ask` prompts for a passphrase.

        Raises CommandError, OSError.
        """
        known = read_certificates(certificates)
        stored = as_utf8(key.read_bytes())
        passphrase = ask(f"Passphrase of {key}: ") if b"ENCRYPTED" in stored else None
        try:
            private = load_pem_private_key(stored, passphrase.encode() if passphrase else None)
        except (ValueError, TypeError, UnsupportedAlgorithm):
            fault = "has no private key in PEM" if passphrase is None else "has another passphrase"
            raise CommandError(f"{key} {fault}") from None
        if not isinstance(private, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) or (
            isinstance(private, rsa.RSAPrivateKey) and private.key_size < MIN_RSA_BITS
        ):
            raise CommandError(f"{key} must be an ECDSA key, or RSA of {MIN_RSA_BITS} bits or more")
        own = [each for each in known if each.public_key() == private.public_key()]
        if not own:
            raise CommandError(f"{key} is not the key of a certificate in {certificates}")
        certificate = max(own, key=lambda each: each.not_valid_after_utc)
        if has_expired(certificate):
            end = shown(certificate.not_valid_after_utc)
            raise ExpiredError(f"the CA in {certificates} expired on {end}")
        if fault := _fault(certificate):
            raise CommandError(f"{certificates} {fault}")
        return cls(certificate, private, stored)

    def issue(self, name: str, hosts: Sequence[str], days: int) -> dict[str, bytes]:
        """Return the files of a new key and certificate, which expires no later than the CA.

        `name` is the Common Name. Without `hosts` it is for a client only.
        """
        key = new_key()
        now = datetime.now(UTC)
        end = min(now + timedelta(days=days), self.certificate.not_valid_after_utc)
        purposes = [x509.OID_CLIENT_AUTH, *([x509.OID_SERVER_AUTH] if hosts else [])]
        unsigned = draft(key, _name(name), (now - BACKDATE, end), purposes, hosts)
        for each in self.certificate.extensions:
            if isinstance(each.value, x509.SubjectKeyIdentifier):
                issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(each.value)
                unsigned = unsigned.add_extension(issuer, critical=False)
        signed = unsigned.issuer_name(self.certificate.subject).sign(self.key, hashes.SHA256())
        return {"tls.key": key_pem(key), "tls.crt": certificate_pem(signed)}

    def has_issued(self, certificate: x509.Certificate) -> bool:
        """Whether this CA has signed the given certificate."""
        return is_issuer(self.certificate, certificate)


def is_issuer(ca: x509.Certificate, certificate: x509.Certificate) -> bool:
    """Whether members that trust only `ca` would accept the signature of `certificate`."""
    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature):
        return False
    # OpenSSL also compares key identifiers, and a reissued CA may have a new identifier for its old
    # key.
    try:
        wanted = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier)
        present = ca.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return True
    return wanted.value.key_identifier in {None, present.value.key_identifier}


def has_expired(certificate: x509.Certificate) -> bool:
    """Whether a certificate's expiry date has passed, by this machine's clock."""
    return certificate.not_valid_after_utc <= datetime.now(UTC)


def shown(moment: datetime) -> str:
    """Format a certificate's date for a message, in UTC and to the minute."""
    return f"{moment:%Y-%m-%d %H:%M} UTC"


def read_certificates(path: Path) -> list[x509.Certificate]:
    """The certificates in a file, one at least. Raises CommandError, OSError."""
    try:
        return x509.load_pem_x509_certificates(as_utf8(path.read_bytes()))
    except ValueError:
        raise CommandError(f"{path} has no certificate in PEM") from None


def _fault(certificate: x509.Certificate) -> str:
    """Why members would refuse what this certificate signs; empty if they would not."""
    values = [each.value for each in certificate.extensions]
    if not any(isinstance(each, x509.BasicConstraints) and each.ca for each in values) or any(
        isinstance(each, x509.KeyUsage) and not each.key_cert_sign for each in values
    ):
        return "is not the certificate of a CA"
    for each in values:
        if isinstance(each, x509.ExtendedKeyUsage) and not (
            {x509.OID_SERVER_AUTH, x509.OID_CLIENT_AUTH} <= set(each)
            or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in each
        ):
            return "must allow both serverAuth and clientAuth"
    if certificate.not_valid_before_utc > datetime.now(UTC):
        return f"is valid only from {shown(certificate.not_valid_before_utc)}"
    return ""


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, common_name)])
