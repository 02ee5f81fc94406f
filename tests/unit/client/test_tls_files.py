"""Files of certificates and keys: what is wrong with them is named, and new ones are read."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

import pytest

from pykvd.client import TLS
from tests.harness.certificates import CertificateAuthority, Pair, encrypt, to_der

if TYPE_CHECKING:
    from pathlib import Path

PASSPHRASE = "open sesame"


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


@pytest.fixture
def pair(authority: CertificateAuthority) -> Pair:
    return authority.issue("me")


def test_an_encrypted_key_asks_for_no_passphrase_at_the_terminal(pair: Pair) -> None:
    encrypt(pair.key, PASSPHRASE)
    with pytest.raises(ValueError, match=r"^tls: key .*me\.key is encrypted"):
        _ = TLS(cert=pair.cert, key=pair.key).context
    with pytest.raises(ValueError, match=r"^tls: key .*me\.key: wrong passphrase"):
        _ = TLS(cert=pair.cert, key=pair.key, password="wrong").context
    tls = TLS(cert=pair.cert, key=pair.key, password=PASSPHRASE)
    assert tls.context
    assert PASSPHRASE not in repr(tls)


def test_an_unusable_tls_file_is_named_in_the_error_with_the_reason(
    authority: CertificateAuthority, pair: Pair
) -> None:
    other = authority.issue("other")
    cases = [
        (TLS(cert=pair.key, key=pair.cert), r"cert .*me\.key: it holds a private key, not a cert"),
        (TLS(cert=pair.cert, key=pair.cert), r"key .*me\.crt: it holds a certificate, not a priv"),
        (TLS(cert=pair.cert, key=other.key), r"key .*other\.key does not belong to cert .*me\.crt"),
        (TLS(ca=pair.key), r"ca .*me\.key: it holds a private key, not a certificate"),
    ]
    to_der(other.cert)
    cases += [
        (TLS(cert=other.cert, key=other.key), r"cert .*other\.crt: it is DER, not PEM"),
        (TLS(ca=other.cert), r"ca .*other\.crt: it is DER, not PEM"),
    ]
    for tls, text in cases:
        with pytest.raises(ValueError, match=f"^tls: {text}"):
            _ = tls.context


def test_tls_files_are_reloaded_when_they_change_unless_they_are_invalid(
    authority: CertificateAuthority, pair: Pair
) -> None:
    tls = TLS(ca=authority.file, cert=pair.cert, key=pair.key)
    first = tls.context
    assert tls.context is first
    authority.issue("renewed").copy_to(pair)
    second = tls.context
    assert second is not first
    pair.cert.write_bytes(b"half a file")
    assert tls.context is second
    authority.issue("again").copy_to(pair)
    assert tls.context not in {first, second}


def test_an_intermediate_ca_can_be_trusted_without_its_root_ca(
    authority: CertificateAuthority,
) -> None:
    lesser = CertificateAuthority(authority.directory, "lesser", signed_by=authority)
    context = TLS(ca=lesser.file).context
    assert context.verify_flags & ssl.VERIFY_X509_PARTIAL_CHAIN
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT
