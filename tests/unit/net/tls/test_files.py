"""Files of certificates, keys, authorities and revocations: read, wrong, changed and damaged."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from hypothesis import HealthCheck, given
from hypothesis import strategies as st

from pykvd.net.tls import TlsClient, TlsError, TlsServer, TlsSettings
from pykvd.net.tls.context import OPENSSL, TLS13, openssl_names
from pykvd.net.tls.loaded import read_certificates
from pykvd.net.tls.reloading import Reloaded, read_bytes
from pykvd.net.tls.revocation import RevocationList, read_revoked, serial_number
from tests.harness.certificates import CertificateAuthority, Pair, to_der
from tests.harness.models import model_settings

quick = model_settings(
    max_examples=100, suppress_health_check=[HealthCheck.function_scoped_fixture]
)


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    return CertificateAuthority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def pair(ca: CertificateAuthority) -> Pair:
    return ca.issue("server")


MISSING = r"^open /no/cert: no such file or directory$"


def serve(cert: Path, key: Path, **options: object) -> TlsServer:
    return TlsServer(
        TlsSettings(cert_file=str(cert), key_file=str(key), **options),  # type: ignore[arg-type]
        "client",
    )


def test_a_missing_tls_file_raises_an_error_with_its_path(
    ca: CertificateAuthority, pair: Pair
) -> None:
    for arguments in ((Path("/no/cert"), pair.key), (pair.cert, Path("/no/cert"))):
        with pytest.raises(TlsError, match=MISSING):
            serve(*arguments)
    for option in ("trusted_ca_file", "crl_file"):
        with pytest.raises(TlsError, match=MISSING):
            serve(pair.cert, pair.key, **{option: "/no/cert"})
    with pytest.raises(TlsError, match=f"read {ca.directory}: is a directory"):
        serve(ca.directory, pair.key)


def test_each_kind_of_wrong_tls_file_gets_its_own_error_text(
    ca: CertificateAuthority, pair: Pair, tmp_path: Path
) -> None:
    other = ca.issue("other")
    locked = tmp_path / "locked.key"
    locked.write_bytes(
        rsa.generate_private_key(65537, 2048).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    for cert, key, text in (
        (pair.key, pair.key, "tls: failed to find any PEM data in certificate input"),
        (pair.cert, pair.cert, "tls: failed to find any PEM data in key input"),
        (pair.cert, other.key, "tls: private key does not match public key"),
        (pair.cert, locked, "locked.key is encrypted"),
    ):
        with pytest.raises(TlsError, match=text):
            serve(cert, key)
    with pytest.raises(TlsError, match="has no certificate"):
        serve(pair.cert, pair.key, trusted_ca_file=str(pair.key))


def test_errors_for_swapped_or_der_files_add_the_cause_to_etcds_text(
    ca: CertificateAuthority, pair: Pair
) -> None:
    der = ca.issue("der").cert
    to_der(der)
    no_pem = "tls: failed to find any PEM data in"
    for cert, key, text in (
        (pair.key, pair.cert, f"certificate input ({pair.key}: it holds a private key, not a cert"),
        (pair.cert, pair.cert, f"key input ({pair.cert}: it holds a certificate, not a private"),
        (der, pair.key, f"certificate input ({der}: it is DER, not PEM)"),
        (pair.cert, der, f"key input ({der}: it is DER, not PEM)"),
    ):
        with pytest.raises(TlsError) as raised:
            serve(cert, key)
        assert str(raised.value).startswith(f"{no_pem} {text}")
    with pytest.raises(TlsError, match=r"der\.crt has no certificate: it is DER, not PEM$"):
        serve(pair.cert, pair.key, trusted_ca_file=str(der))


def test_go_cipher_suite_names_map_to_openssl_and_unknown_names_are_refused() -> None:
    assert openssl_names(["TLS_RSA_WITH_AES_128_GCM_SHA256", *TLS13]) == ["AES128-GCM-SHA256"]
    for name in ("", "AES128-GCM-SHA256", "TLS_NO"):
        with pytest.raises(TlsError, match=f'unexpected TLS cipher suite "{name}"'):
            openssl_names([name])


def test_every_modern_suite_is_known_to_openssl(pair: Pair) -> None:
    for name in OPENSSL:
        if not any(old in name for old in ("RC4", "3DES")):
            server = serve(pair.cert, pair.key, cipher_suites=(name,))
            chosen = [each["name"] for each in server.context().get_ciphers()]
            assert OPENSSL[name] in chosen


def test_only_tls13_cipher_suites_raise_the_minimum_version_to_tls13(pair: Pair) -> None:
    context = serve(pair.cert, pair.key, cipher_suites=tuple(TLS13)).context()
    assert context.minimum_version.name == "TLSv1_3"


def test_unchanged_tls_files_are_not_read_again(pair: Pair) -> None:
    server = serve(pair.cert, pair.key)
    assert server.context() is server.context()
    os.utime(pair.cert)
    context = server.context()
    assert context is server.context()


def test_a_client_without_tls_files_still_verifies_certificate_and_host_name() -> None:
    client = TlsClient(TlsSettings())
    assert client.context().verify_mode.name == "CERT_REQUIRED"
    assert client.context().check_hostname


def test_a_deleted_tls_file_raises_until_recreated_if_fallback_to_the_last_good_copy_is_off(
    tmp_path: Path,
) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"1")
    value = Reloaded((str(path),), lambda: read_bytes(str(path)), keep_last_good=False)
    assert value.get() == b"1"
    path.unlink()
    for _ in range(2):
        with pytest.raises(TlsError):
            value.get()
    path.write_bytes(b"2")
    assert value.get() == b"2"


def test_a_revoked_serial_anywhere_in_the_certificate_chain_is_rejected(
    ca: CertificateAuthority, pair: Pair
) -> None:
    chain = [
        each.public_bytes(serialization.Encoding.DER)
        for each in x509.load_pem_x509_certificates(pair.cert.read_bytes() + ca.file.read_bytes())
    ]
    assert serial_number(chain[0]) == pair.serial
    RevocationList(str(ca.revoke(1, 2, 3))).check(chain)
    for serial in map(serial_number, chain):
        with pytest.raises(TlsError, match=f"^transport: certificate serial {serial:x} revoked$"):
            RevocationList(str(ca.revoke(1, serial))).check(chain)


def _damaged(original: bytes) -> st.SearchStrategy[bytes]:
    """The file with bytes replaced, cut away or put in, or something else altogether."""

    def damage(edits: list[tuple[int, int, bytes]]) -> bytes:
        data = bytearray(original)
        for start, length, new in edits:
            data[start : start + length] = new
        return bytes(data)

    position = st.integers(0, len(original))
    edit = st.tuples(position, st.integers(0, 8), st.binary(max_size=8))
    return st.one_of(st.lists(edit, max_size=5).map(damage), st.binary(max_size=200))


@pytest.fixture(scope="module")
def originals(ca: CertificateAuthority, pair: Pair) -> dict[str, bytes]:
    """What is damaged: made once, for its length differs each time."""
    certificate = x509.load_pem_x509_certificate(pair.cert.read_bytes())
    return {
        "cert_file": pair.cert.read_bytes(),
        "key_file": pair.key.read_bytes(),
        "trusted_ca_file": ca.file.read_bytes(),
        "crl_file": ca.revoke(5, file="fuzz.crl").read_bytes(),
        "certificate": certificate.public_bytes(serialization.Encoding.DER),
        "crl": ca.revoke(5, 6, der=True, file="fuzz.crl").read_bytes(),
    }


@pytest.mark.slow
@quick
@given(data=st.data())
@pytest.mark.parametrize("which", ["cert_file", "key_file", "trusted_ca_file", "crl_file"])
def test_damaged_tls_files_raise_only_tls_error(
    data: st.DataObject, which: str, originals: dict[str, bytes]
) -> None:
    with TemporaryDirectory() as directory:
        files = {}
        for name in ("cert_file", "key_file", "trusted_ca_file", "crl_file"):
            path = Path(directory) / name
            path.write_bytes(originals[name])
            files[name] = str(path)
        Path(files[which]).write_bytes(data.draw(_damaged(originals[which])))
        with contextlib.suppress(TlsError):
            TlsServer(TlsSettings(**files), "client")  # type: ignore[arg-type]
        with contextlib.suppress(TlsError):
            TlsClient(TlsSettings(**files))  # type: ignore[arg-type]


@quick
@given(data=st.data())
def test_damaged_certificate_and_crl_encodings_raise_only_tls_error(
    data: st.DataObject, originals: dict[str, bytes]
) -> None:
    with contextlib.suppress(TlsError):
        serial_number(data.draw(_damaged(originals["certificate"])))
    with contextlib.suppress(TlsError):
        read_revoked(data.draw(_damaged(originals["crl"])))


def test_revoked_serials_are_read_from_every_crl_in_a_pem_file(ca: CertificateAuthority) -> None:
    first = ca.revoke(5).read_bytes()
    second = ca.revoke(6, 7).read_bytes()
    for between in (b"", b"# the list of the second CA\n", ca.file.read_bytes()):
        both = first + between + second
        assert read_revoked(both).serials == {5, 6, 7}
        assert read_revoked(both.replace(b"\n", b"\r\n")).serials == {5, 6, 7}


@pytest.mark.parametrize("kept", [slice(None, 100), slice(100, None)], ids=["its start", "its end"])
def test_a_pem_file_with_a_truncated_second_crl_is_refused(ca: CertificateAuthority, kept) -> None:
    whole = ca.revoke(5).read_bytes()
    with pytest.raises(TlsError, match="malformed crl"):
        read_revoked(whole + ca.revoke(6).read_bytes()[kept])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_pem_files_are_read_as_editors_on_windows_save_them(ca, pair, tmp_path, encoding) -> None:
    cert, key, trusted = (tmp_path / name for name in ("cert", "key", "ca"))
    for source, copy in ((pair.cert, cert), (pair.key, key), (ca.file, trusted)):
        copy.write_text(source.read_text(), encoding, newline="\r\n")
    serve(cert, key, trusted_ca_file=str(trusted), client_cert_auth=True)
    assert read_certificates(str(trusted)) == read_certificates(str(ca.file)) != ()
