"""Certificates that a member makes for itself."""

from __future__ import annotations

import errno
import os
import ssl
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from pykvd.common.files import durable
from pykvd.config import Config
from pykvd.config.urls import parse_urls
from pykvd.doctor.checks.settings import CERTIFICATE_WARNING_S
from pykvd.net.tls import TlsError
from pykvd.net.tls.configured import member_tls
from pykvd.net.tls.self_signed import self_signed
from tests.harness.certificates import DAY, CertificateAuthority, write_generated_pair

if TYPE_CHECKING:
    from pathlib import Path

CLIENT_URL = (
    "TLS key/cert (--cert-file, --key-file) must be provided for client url {} with HTTPS scheme"
)


def test_a_generated_pair_has_the_expected_fields_and_private_file_modes(tmp_path: Path) -> None:
    pair = self_signed(tmp_path / "data" / "client", ["10.0.0.1", "localhost", "10.0.0.1"], 3)
    certificate = x509.load_pem_x509_certificate((tmp_path / "data/client/cert.pem").read_bytes())
    assert certificate.subject.rfc4514_string() == certificate.issuer.rfc4514_string() == "O=etcd"
    key = certificate.public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey)
    assert key.curve.name == "secp256r1"
    life = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert life == timedelta(days=3 * 365)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["localhost"]
    assert list(map(str, names.get_values_for_type(x509.IPAddress))) == ["10.0.0.1"]
    usage = certificate.extensions.get_extension_for_class(x509.KeyUsage).value
    assert (usage.digital_signature, usage.key_encipherment) == (True, True)
    assert not usage.key_cert_sign
    modes = [(tmp_path / part).stat().st_mode & 0o777 for part in ("data", "data/client/key.pem")]
    assert modes == [0o700, 0o600]
    assert pair.key.endswith("/data/client/key.pem")


def test_an_existing_self_signed_certificate_is_reused_unless_its_key_file_is_missing(
    tmp_path: Path,
) -> None:
    pair = self_signed(tmp_path, ["localhost"], 1)
    before = (tmp_path / "cert.pem").read_bytes()
    assert self_signed(tmp_path, ["other"], 2) == pair
    assert (tmp_path / "cert.pem").read_bytes() == before
    (tmp_path / "key.pem").unlink()
    self_signed(tmp_path, ["localhost"], 1)
    assert (tmp_path / "cert.pem").read_bytes() != before


def test_generating_a_certificate_with_an_invalid_validity_or_directory_raises_tls_error(
    tmp_path: Path,
) -> None:
    with pytest.raises(TlsError, match="selfSignedCertValidity is invalid,it should be greater"):
        self_signed(tmp_path, [], 0)
    with pytest.raises(TlsError, match="cannot generate cert"):
        self_signed(tmp_path, [], 10_000_000)
    (tmp_path / "file").write_text("")
    with pytest.raises(TlsError, match="cannot generate cert"):
        self_signed(tmp_path / "file" / "client", [], 1)


def test_auto_tls_options_generate_certificates_and_ignored_options_are_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "pykvd.tls")
    secure = parse_urls("https://127.0.0.1:1")
    config = Config(
        data_dir=str(tmp_path),
        auto_tls=True,
        peer_auto_tls=True,
        listen_client_urls=secure,
        listen_peer_urls=secure,
    )
    tls = member_tls(config)
    assert tls.clients is not None
    assert tls.peers is not None
    assert tls.clients.settings.cert_file == str(tmp_path / "fixtures/client/cert.pem")
    assert tls.peers.settings.cert_file == str(tmp_path / "fixtures/peer/cert.pem")
    # Members that sign for themselves do not verify each other.
    assert tls.dialler.context().verify_mode.name == "CERT_NONE"
    assert "starting with client TLS" in caplog.text
    given = Config(
        data_dir=str(tmp_path),
        auto_tls=True,
        cert_file=tls.clients.settings.cert_file,
        key_file=tls.clients.settings.key_file,
        listen_client_urls=secure + parse_urls("http://127.0.0.1:2"),
        client_cert_auth=True,
    )
    tls = member_tls(given)
    assert "ignoring client auto TLS since certs given" in caplog.text
    text = (
        "scheme is http or unix while key and cert files are present; ignoring key and cert files"
    )
    assert text in caplog.text
    assert "while --client-cert-auth is enabled; ignoring client cert auth" in caplog.text


@pytest.mark.parametrize("verifies", [False, True])
def test_a_client_crl_without_client_certificate_verification_logs_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, verifies: bool
) -> None:
    ca = CertificateAuthority(tmp_path)
    pair = ca.issue("server")
    member_tls(
        Config(
            cert_file=str(pair.cert),
            key_file=str(pair.key),
            client_crl_file=str(ca.revoke()),
            trusted_ca_file=str(ca.file) if verifies else "",
        )
    )
    assert ("client listeners request no client certificates" in caplog.text) is not verifies


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (
            {"listen_client_urls": parse_urls("https://127.0.0.1:1")},
            CLIENT_URL.format("https://127.0.0.1:1"),
        ),
        (
            {"listen_client_urls": parse_urls("unixs://s")},
            CLIENT_URL.format("unixs://s"),
        ),
        (
            {"listen_metrics_urls": parse_urls("https://127.0.0.1:1")},
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            {"listen_peer_urls": parse_urls("https://127.0.0.1:1")},
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
    ],
)
def test_https_urls_without_a_certificate_are_refused(
    options: dict[str, object], text: str
) -> None:
    with pytest.raises(TlsError) as caught:
        member_tls(Config(**options))  # type: ignore[arg-type]
    assert str(caught.value) == text


@pytest.mark.parametrize(("name", "length"), [("key.pem", 0), ("cert.pem", 0), ("cert.pem", 99)])
def test_a_truncated_self_signed_certificate_or_key_is_regenerated(
    tmp_path: Path, name: str, length: int
) -> None:
    self_signed(tmp_path, ["localhost"], 1)
    os.truncate(tmp_path / name, length)
    pair = self_signed(tmp_path, ["localhost"], 1)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(pair.certificate, pair.key)


def test_generating_a_self_signed_certificate_fsyncs_all_new_files_and_directories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    self_signed(tmp_path / "fixtures" / "peer", ["localhost"], 1)
    assert synced == {path.stat().st_ino for path in (tmp_path, *tmp_path.rglob("*"))}


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def assert_is_a_fresh_pair(directory: Path) -> None:
    assert contents(directory).keys() == {"cert.pem", "key.pem"}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    certificate = x509.load_pem_x509_certificate(contents(directory)["cert.pem"])
    assert certificate.not_valid_after_utc > datetime.now(UTC) + 364 * DAY


@pytest.mark.parametrize("side", ["client", "peer"])
@pytest.mark.parametrize("left", [-DAY, timedelta(seconds=CERTIFICATE_WARNING_S + 3600)])
def test_startup_regenerates_an_auto_tls_certificate_that_is_expired_or_about_to_expire(
    tmp_path, side, left
) -> None:
    directory = tmp_path / "fixtures" / side
    directory.mkdir(parents=True)
    write_generated_pair(directory, left)
    member_tls(Config(data_dir=str(tmp_path), auto_tls=True, peer_auto_tls=True))
    assert_is_a_fresh_pair(directory)


@pytest.mark.parametrize(
    "pair",
    [
        {"ends": 16 * DAY},
        {"ends": -DAY, "organization": "the operator"},
        {"ends": -DAY, "curve": ec.SECP521R1},
    ],
)
def test_a_certificate_that_is_still_valid_or_not_self_generated_is_not_replaced(
    tmp_path, pair
) -> None:
    write_generated_pair(tmp_path, **pair)
    before = contents(tmp_path)
    self_signed(tmp_path, ["localhost"], 1)
    assert contents(tmp_path) == before


def test_symlinks_to_an_expired_certificate_and_key_are_not_replaced(tmp_path: Path) -> None:
    write_generated_pair(tmp_path, -DAY)
    (directory := tmp_path / "peer").mkdir()
    for name in ("cert.pem", "key.pem"):
        (directory / name).symlink_to(tmp_path / name)
    self_signed(directory, ["localhost"], 1)
    assert all(path.is_symlink() for path in directory.iterdir())


def test_certificate_renewal_on_a_full_disk_keeps_using_the_old_certificate(
    tmp_path, monkeypatch, caplog
) -> None:
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    write_generated_pair(tmp_path, -DAY)
    before = contents(tmp_path)
    monkeypatch.setattr(durable, "write_file", fail)
    self_signed(tmp_path, ["localhost"], 1)
    assert contents(tmp_path) == before
    assert "cannot renew the generated certificate" in caplog.text


def test_a_crash_at_any_fsync_of_certificate_renewal_is_repaired_by_the_next_start(
    tmp_path, monkeypatch
):
    crashes = []
    write_generated_pair(tmp_path, -DAY)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda _: crashes.append(contents(tmp_path)))
        self_signed(tmp_path, ["localhost"], 1)
    assert any("cert.pem" not in files for files in crashes)
    for number, files in enumerate(crashes):
        (directory := tmp_path / str(number)).mkdir()
        for name, content in files.items():
            if not durable.is_part(name):  # those of a process that has ended are swept
                (directory / name).write_bytes(content)
        self_signed(directory, ["localhost"], 1)
        assert_is_a_fresh_pair(directory)
