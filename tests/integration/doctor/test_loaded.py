"""The doctor and the metrics describe what the processes have loaded, whatever the files have."""

import os
import signal
import ssl
from datetime import timedelta
from pathlib import Path
from urllib.request import urlopen

import pytest
from cryptography import x509

import pykvd
from pykvd.client import TLS
from pykvd.doctor.samples import Samples
from tests.harness import free_port, wait_until
from tests.harness.certificates import DAY, CertificateAuthority, write_generated_pair
from tests.harness.releases import LAST, released
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import Doctor, texts, troubles
from tests.unit.store.auth import keys

YEAR = timedelta(days=365)


@pytest.fixture
def member():
    with clustered(["n1"]) as cluster:
        yield cluster["n1"]


@pytest.fixture
def root(tmp_path):
    return CertificateAuthority(tmp_path, "root", ends=10 * YEAR)


def serve_tls(member, pair, root, *flags):
    """Start it, and return a doctor with a certificate of `root`."""
    member.flags += (
        f"--listen-client-urls=https://{member.endpoint}",
        f"--advertise-client-urls=https://{member.endpoint}",
        *(f"--cert-file={pair.cert}", f"--key-file={pair.key}", *flags),
    )
    member.start()
    own = root.issue("doctor", ends=YEAR)
    return Doctor(member, flags=[f"--cacert={root.file}", f"--cert={own.cert}", f"--key={own.key}"])


def connect(member, root, pair):
    tls = TLS(str(root.file), str(pair.cert), str(pair.key))
    with pykvd.Client(f"https://{member.endpoint}", tls=tls, timeout=60) as client:
        client.get("key")


def workers_of(member):
    tasks = Path(f"/proc/{member.process.pid}/task")
    return [int(pid) for each in tasks.glob("*/children") for pid in each.read_text().split()]


def served_serial(member):
    served = ssl.get_server_certificate(("127.0.0.1", member.client_port), timeout=60)
    return x509.load_pem_x509_certificate(served.encode()).serial_number


def scrape(url):
    with urlopen(f"{url}/metrics", timeout=60) as page:
        return Samples(page.read().decode())


def comparisons(member):
    return [value for _, value in scrape(member.url).each("pykvd_peer_key_differs")]


def test_doctor_reports_a_certificate_renewed_without_its_key_as_unloadable_and_expiring(
    member, root
):
    pair = root.issue("old", ends=3 * DAY)
    renewed = root.issue("new", ends=YEAR)
    doctor = serve_tls(member, pair, root)
    pair.cert.write_bytes(renewed.cert.read_bytes())
    finding = doctor.finds("certificates", "n1 cannot load the changed --cert-file")
    assert "the log of n1 says why" in finding["advice"]
    assert "private key does not match public key" in member.log_text()
    doctor.finds("certificates", "in --cert-file of n1 expires in 2d")
    assert served_serial(member) == pair.serial
    pair.key.write_bytes(renewed.key.read_bytes())
    doctor.is_content("certificates")
    assert served_serial(member) == renewed.serial


def test_doctor_reports_a_worker_process_that_serves_an_old_certificate_until_it_exits(
    member, root
):
    pair = root.issue("old", ends=3 * DAY)
    renewed = root.issue("new", ends=YEAR)
    metrics_url = f"http://127.0.0.1:{free_port()}"
    doctor = serve_tls(member, pair, root, "--workers=1", f"--listen-metrics-urls={metrics_url}")

    def serials():
        samples = scrape(metrics_url).each("pykvd_certificate_expiry_timestamp_seconds")
        return {int(labels["serial"], 16) for labels, _ in samples}

    (worker,) = workers_of(member)
    os.kill(worker, signal.SIGSTOP)
    try:
        renewed.copy_to(pair)
        assert serials() == {pair.serial, renewed.serial}
        pair.key.write_text("spoilt")
    finally:
        os.kill(worker, signal.SIGCONT)
    assert served_serial(member) == pair.serial
    doctor.finds("certificates", "in --cert-file of n1 expires in 2d")
    os.kill(worker, signal.SIGKILL)
    wait_until(lambda: "a worker cannot load the TLS files" in member.log_text(), "the reason")
    assert serials() == {served_serial(member)} == {renewed.serial}


@pytest.mark.parametrize("workers", [0, pytest.param(2, marks=pytest.mark.long)])
def test_doctor_warns_of_an_expiring_intermediate_ca_only_while_a_client_uses_it(
    member, root, workers
):
    issuing = CertificateAuthority(root.directory, "issuing", root, ends=3 * DAY)
    bundle = root.directory / "bundle.pem"
    bundle.write_bytes(issuing.file.read_bytes() + root.file.read_bytes())
    flags = f"--trusted-ca-file={bundle}", f"--workers={workers}"
    doctor = serve_tls(member, root.issue("server", ends=YEAR), root, *flags)
    doctor.is_content("certificates")
    connect(member, root, issuing.issue("shop", ends=YEAR))
    doctor.finds("certificates", "--trusted-ca-file of n1 expires in 2d.*CN=issuing")
    assert len(troubles(doctor.last)) == 1
    connect(member, root, root.issue("shop", ends=YEAR))
    doctor.is_content("certificates")


def test_doctor_reports_a_client_as_expiring_when_its_intermediate_ca_expires_soon(member, root):
    issuing = CertificateAuthority(root.directory, "issuing", root, ends=3 * DAY)
    pair = root.issue("server", ends=YEAR)
    doctor = serve_tls(member, pair, root, f"--trusted-ca-file={root.file}")
    connect(member, root, issuing.issue("shop", ends=YEAR))
    doctor.finds("certificates", 'the client "shop" expires in 2d')


def test_doctor_advises_a_restart_that_renews_an_expiring_auto_tls_certificate(member):
    member.flags += ("--peer-auto-tls",)
    member.start()
    write_generated_pair(member.data / "fixtures/peer", ends=14 * DAY)
    doctor = Doctor(member)
    finding = doctor.finds("certificates", "--peer-auto-tls of n1 expires in 13d")
    assert finding["advice"].startswith("restart n1")
    member.stop()
    member.start()
    doctor.is_content("certificates")


@pytest.mark.parametrize("fault", ["expired", "unloadable list"])
def test_doctor_does_not_report_certificates_as_ok_if_its_tls_handshake_with_a_member_fails(
    root, fault
):
    own = root.issue("doctor", ends=YEAR)
    flags = [f"--cacert={root.file}", f"--cert={own.cert}", f"--key={own.key}"]
    with clustered() as cluster:
        pairs = {each.name: root.issue(each.name, ends=YEAR) for each in cluster}
        for each in cluster:
            each.flags += (
                f"--listen-client-urls=https://{each.endpoint}",
                f"--advertise-client-urls=https://{each.endpoint}",
                *(f"--cert-file={pairs[each.name].cert}", f"--key-file={pairs[each.name].key}"),
                f"--trusted-ca-file={root.file}",
                f"--client-crl-file={root.revoke(1, file=each.name)}",
            )
        cluster.start()
        doctor = Doctor(cluster["n1"], flags=flags)
        doctor.is_content("certificates")
        if fault == "expired":
            root.issue("old", begins=-2 * DAY, ends=-DAY).copy_to(pairs["n2"])
            assert doctor.finds("certificates", "n2 .* has expired")["severity"] == "critical"
            lone = Doctor(cluster["n2"], flags=flags)
            assert lone.finds("certificates", "has expired")["severity"] == "critical"
        else:
            (root.directory / "n2").write_text("spoilt")
        assert "TLS" in doctor.finds("members", "n2 is up for its peers")["advice"]
        assert "the first certificate" not in texts(doctor.last)


def test_doctor_reports_revocation_lists_that_differ_or_cannot_be_loaded(root):
    pair = root.issue("peer", ends=YEAR)
    with clustered() as cluster:
        for each in cluster:
            each.flags += (
                *(f"--cert-file={pair.cert}", f"--key-file={pair.key}"),
                f"--trusted-ca-file={root.file}",
                f"--client-crl-file={root.revoke(1, 2, file=each.name)}",
            )
        cluster.start()
        doctor = Doctor(*cluster)
        root.revoke(1, file="n3")
        doctor.finds("drift", r"--client-crl-file differs: \w+ \(n1, n2\), \w+ \(n3\)")
        (root.directory / "n3").write_text("spoilt")
        finding = doctor.finds("certificates", "n3 cannot load --client-crl-file, and so refuses")
        assert finding["severity"] == "critical"
        root.revoke(2, 1, file="n3", der=True)
        doctor.is_content("drift")


def test_doctor_reports_differing_jwt_and_backup_keys_until_the_member_loads_the_right_keys(
    tmp_path,
):
    right, wrong = "aa" * 32, "bb" * 32
    with clustered() as cluster:
        for each in cluster:
            key = tmp_path / each.name
            key.write_text(wrong if each.name == "n3" else right)
            each.flags += (
                f"--auth-token=jwt,sign-method=HS256,priv-key={key}",
                *(f"--backup-to={tmp_path / 'archive'}", f"--backup-key-file={key}"),
            )
        cluster.start()
        (tmp_path / "n3").write_text(right)
        doctor = Doctor(*cluster)
        for flag in ("auth-token", "backup-key-file"):
            doctor.finds("drift", f"^n3 has loaded another key for --{flag} than n1, n2$")
        # Nothing that is derived from a key is published: members with different keys say the same.
        settings = [scrape(each.url).each("pykvd_setting_info") for each in cluster]
        assert settings[0] == settings[2]
        assert ({"flag": "auth-token", "value": "jwt,sign-method=HS256,ttl=300s"}, 1) in settings[0]
        cluster["n3"].stop()
        cluster["n3"].start()
        wait_until(lambda: all(comparisons(each) == [0] * 4 for each in cluster), "equal keys")
        assert not [each for each in troubles(doctor.examine()) if each["check"] == "drift"]


@pytest.mark.long
def test_doctor_reports_no_config_drift_for_an_older_member_or_a_verify_only_jwt_key(tmp_path):
    private, public = tmp_path / "private", tmp_path / "public"
    for path, content in zip((private, public), keys.pair("ES256"), strict=True):
        path.write_bytes(content)
    with clustered() as cluster:
        cluster["n3"].kind = released(LAST, tmp_path)
        for each in cluster:
            key = f"pub-key={public}" if each.name == "n2" else f"priv-key={private}"
            each.flags += (f"--auth-token=jwt,sign-method=ES256,{key}",)
        cluster.start()
        wait_until(lambda: comparisons(cluster["n1"]) == [0, 0], "both comparisons")
        assert [each["check"] for each in troubles(Doctor(*cluster).examine())] == ["releases"]
