"""Makes keys and certificates (RFC 5280), for --auto-tls and for `pykvctl init`.

Keys are P-256, not P-521 as in etcd: BoringSSL, and so grpcio, does not support that.
"""

from collections.abc import Iterable
from datetime import datetime
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pykvd.common.certificates.certificate_names import parse_address


def new_key() -> ec.EllipticCurvePrivateKey:
    """A new private key."""
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """The content of a key's file, unencrypted."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )


def certificate_pem(*certificates: x509.Certificate) -> bytes:
    """The content of a file with these certificates."""
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in certificates)


def draft(
    key: ec.EllipticCurvePrivateKey,
    subject: x509.Name,
    validity: tuple[datetime, datetime],
    purposes: list[x509.ObjectIdentifier],
    hosts: Iterable[str] = (),
) -> x509.CertificateBuilder:
    """Build a certificate that lacks only its issuer; without `purposes` it is a CA certificate.

    `hosts` are the names and IP addresses for which it is valid. Raises ValueError.
    """
    is_ca = not purposes
    usage = x509.KeyUsage(
        digital_signature=True,
        key_encipherment=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(validity[0])
        .not_valid_after(validity[1])
        .add_extension(usage, critical=True)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    if purposes:
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    alternatives: list[x509.GeneralName] = [
        x509.IPAddress(ip_address(host)) if parse_address(host) else x509.DNSName(host)
        for host in dict.fromkeys(filter(None, hosts))
    ]
    if alternatives:
        builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
    return builder
