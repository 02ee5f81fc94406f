"""One certificate for mutual TLS: members and clients present it, and trust it as their CA."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pykvd.net.tls.self_signed import KeyPair


def make_certificate(directory: Path) -> KeyPair:
    """Write a certificate for 127.0.0.1 and its P-256 key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=benchmark")
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(hosts, critical=False)
        .sign(key, hashes.SHA256())
    )
    pair = KeyPair(str(directory / "cert.pem"), str(directory / "key.pem"))
    pem = serialization.Encoding.PEM
    Path(pair.certificate).write_bytes(certificate.public_bytes(pem))
    Path(pair.key).write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return pair


def mutual_tls_flags(pair: KeyPair) -> list[str]:
    """The flags with which a member requires the certificate of clients and of peers."""
    flags = [
        f"cert-file={pair.certificate}",
        f"key-file={pair.key}",
        f"trusted-ca-file={pair.certificate}",
        "client-cert-auth",
    ]
    return [f"--{side}{flag}" for side in ("", "peer-") for flag in flags]
