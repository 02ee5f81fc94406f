"""The user's name in a client's own certificate."""

import ssl
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.name import _ASN1Type

from pykvd.common.certificates.common_name import common_name
from tests.harness.certificates import CertificateAuthority

named = x509.Name.from_rfc4514_string


def certificate(subject):
    key, day = Ed25519PrivateKey.from_private_bytes(bytes(32)), datetime(2030, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(named("CN=issuer"), subject, key.public_key(), 1, day, day)
    return builder.sign(key, None).public_bytes(Encoding.PEM)


@pytest.mark.parametrize(
    ("subject", "expected"),
    [
        (named("CN=jürgen,O=" + "long" * 80), "jürgen"),
        (named("CN=last,CN=first"), "last"),
        (named("CN=app+O=shop"), "app"),
        (named("O=shop"), ""),
        (x509.Name([x509.NameAttribute(x509.OID_COMMON_NAME, "ü", _ASN1Type.BMPString)]), "ü"),
    ],
)
def test_the_last_common_name_of_the_subject_is_used(subject, expected):
    assert common_name(certificate(subject)) == expected


def test_the_common_name_is_read_from_the_first_certificate_of_a_pem_bundle(tmp_path):
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("app")
    bundle = b"".join(file.read_bytes() for file in (pair.key, pair.cert, authority.file))
    assert common_name(bundle.replace(b"\n", b"\r\n")) == "app"


def test_a_truncated_certificate_gives_an_empty_common_name():
    der = ssl.PEM_cert_to_DER_cert(certificate(named("CN=app")).decode())
    files = [ssl.DER_cert_to_PEM_cert(der[:end]).encode() for end in range(len(der))]
    assert set(map(common_name, [b"", *files])) == {""}
