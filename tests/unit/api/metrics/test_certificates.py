"""The metrics of TLS files describe what is loaded, whatever the files have by now."""

import time
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from pykvd.api.metrics import certificates
from pykvd.common.exposition import render
from pykvd.config import Config
from pykvd.doctor.samples import Samples
from pykvd.net.tls.configured import member_tls
from pykvd.net.tls.loaded import read_certificates
from pykvd.net.transport.statistics import Counters
from tests.harness.certificates import DAY, CertificateAuthority

LOADED = "pykvd_certificate_expiry_timestamp_seconds"
NEEDED = "pykvd_needed_ca_expiry_timestamp_seconds"


class Member:
    """A member's TLS with these files as options, and its metrics."""

    def __init__(self, **files):
        self.tls = member_tls(Config(**{name: str(path) for name, path in files.items()}))
        self.listener = Counters()

    def accept_client_of(self, authority, name="shop"):
        (anchor,) = read_certificates(str(authority.file))
        self.listener.certificates.connected(name, time.time() + 1e9, anchor)()

    def samples(self, metric):
        families = certificates.families(self.tls.loaded_files(), [self.listener])
        return Samples(render(families).decode()).each(metric)

    def days(self, metric):
        samples = self.samples(metric)
        return sorted((of["flag"], round((end - time.time()) / 86400)) for of, end in samples)

    def failed(self):
        return {of["flag"] for of, value in self.samples("pykvd_tls_reload_failed") if value}


@pytest.fixture
def root(tmp_path):
    return CertificateAuthority(tmp_path, "root", ends=3000 * DAY)


def bundle(*authorities):
    path = authorities[0].directory / "bundle.pem"
    path.write_bytes(b"".join(each.file.read_bytes() for each in authorities))
    return path


def trusting(*authorities, pair):
    return Member(cert_file=pair.cert, key_file=pair.key, trusted_ca_file=bundle(*authorities))


@pytest.mark.parametrize("prefix", ["", "peer_", "peer_client_"])
def test_a_new_cert_without_its_key_sets_reload_failed_and_keeps_the_old_expiry_metric(
    root, prefix
):
    pair = root.issue("old", ends=3 * DAY)
    renewed = root.issue("new", ends=365 * DAY)
    files = {f"{prefix}cert_file": pair.cert, f"{prefix}key_file": pair.key}
    if prefix == "peer_client_":
        files |= {"peer_cert_file": renewed.cert, "peer_key_file": renewed.key}
    flag = f"{prefix}cert_file".replace("_", "-")
    member = Member(**files)
    assert member.failed() == set()
    pair.cert.write_bytes(renewed.cert.read_bytes())
    assert [days for of, days in member.days(LOADED) if of == flag] == [3]
    assert member.failed() == {flag}
    pair.key.write_bytes(renewed.key.read_bytes())
    assert [days for of, days in member.days(LOADED) if of == flag] == [365]
    assert member.failed() == set()


@pytest.mark.parametrize("spoil", [Path.unlink, lambda path: path.write_text("no PEM")])
@pytest.mark.parametrize("flag", ["cert-file", "key-file", "trusted-ca-file", "client-crl-file"])
def test_a_corrupt_or_missing_tls_file_sets_reload_failed_and_keeps_the_expiry_metrics(
    root, flag, spoil
):
    pair = root.issue("server")
    files = {"cert_file": pair.cert, "key_file": pair.key, "trusted_ca_file": root.file}
    files["client_crl_file"] = root.revoke()
    member = Member(**files)
    spoil(files[flag.replace("-", "_")])
    assert member.failed() == {flag}
    assert member.days(LOADED) == [("cert-file", 1), ("trusted-ca-file", 3000)]


def test_repointing_a_cert_symlink_at_the_loaded_cert_clears_the_reload_failed_metric(
    root, tmp_path
):
    pair = root.issue("server")
    link = tmp_path / "link"
    link.symlink_to(pair.cert)
    member = Member(cert_file=link, key_file=pair.key)
    for target, failed in ((root.file, {"cert-file"}), (pair.cert, set())):
        link.unlink()
        link.symlink_to(target)
        assert member.failed() == failed


def test_unused_tls_files_are_omitted_from_certificate_metrics(root):
    pair = root.issue("server")
    revoked = root.revoke()
    own = {"cert_file": pair.cert, "key_file": pair.key, "client_crl_file": revoked}
    member = Member(**own, client_cert_file=pair.cert, client_key_file=pair.key)
    revoked.unlink()
    assert member.days(LOADED) == [("cert-file", 1)]
    assert member.failed() == set()


def test_expiry_metric_covers_both_the_members_intermediate_ca_and_its_root(root, tmp_path):
    issuing = CertificateAuthority(tmp_path, "issuing", root, ends=3 * DAY)
    member = trusting(issuing, root, pair=issuing.issue("server"))
    assert member.days(NEEDED) == [("trusted-ca-file", 3), ("trusted-ca-file", 3000)]


def test_expiry_metric_reports_the_ca_that_signed_the_peer_cert_not_a_newer_bundled_ca(
    root, tmp_path
):
    old = CertificateAuthority(tmp_path, "old", ends=3 * DAY)
    pair = old.issue("peer")
    files = {"peer_cert_file": pair.cert, "peer_key_file": pair.key}
    member = Member(**files, peer_trusted_ca_file=bundle(old, root))
    assert member.days(NEEDED) == [("peer-trusted-ca-file", 3)]


def test_expiry_metric_ignores_an_unused_old_ca_with_the_same_name_as_the_new_ca(root, tmp_path):
    (tmp_path / "old").mkdir()
    old = CertificateAuthority(tmp_path / "old", "root", ends=3 * DAY)
    assert trusting(old, root, pair=root.issue("new")).days(NEEDED) == [("trusted-ca-file", 3000)]
    assert trusting(old, root, pair=old.issue("old")).days(NEEDED) == [("trusted-ca-file", 3)]


def test_expiry_metric_covers_an_old_ca_until_its_last_client_uses_the_new_ca(root, tmp_path):
    old = CertificateAuthority(tmp_path, "old", ends=3 * DAY)
    member = trusting(old, root, pair=root.issue("server"))
    member.accept_client_of(old)
    assert ("trusted-ca-file", 3) in member.days(NEEDED)
    member.accept_client_of(root)
    assert member.days(NEEDED) == [("trusted-ca-file", 3000)]


def test_expiry_metric_uses_the_later_expiry_of_a_ca_reissued_with_the_same_key(root, tmp_path):
    key = ec.generate_private_key(ec.SECP256R1())
    (tmp_path / "old").mkdir()
    old = CertificateAuthority(tmp_path / "old", "users", key=key, ends=3 * DAY)
    reissued = CertificateAuthority(tmp_path, "users", key=key, ends=400 * DAY)
    member = trusting(old, reissued, pair=root.issue("server"))
    member.accept_client_of(old)
    assert member.days(NEEDED) == [("trusted-ca-file", 400)]
