"""Trouble that comes from how the members were started."""

from datetime import timedelta

import pytest

from tests.harness import PYKVD, running
from tests.harness.certificates import CertificateAuthority
from tests.harness.releases import LAST, released
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import Doctor, page

YEAR = timedelta(days=365)


def test_doctor_reports_unsafe_no_fsync_until_a_restart_without_it():
    with running(PYKVD, ["--unsafe-no-fsync"]) as server:
        doctor = Doctor(server)
        finding = doctor.finds("durability", "no syncs on default")
        assert finding["advice"] == "restart without `--unsafe-no-fsync`"
        server.stop()
        server.flags = ()
        server.start()
        doctor.is_content("durability")


def test_doctor_reports_a_feature_level_pinned_by_hold_level_until_the_flag_is_removed():
    with running(PYKVD, ["--hold-level"]) as server:
        doctor = Doctor(server)
        assert doctor.notes("level") == ["the feature level is held at 5 by default"]
        server.stop()
        server.flags = ()
        server.start()
        assert doctor.notes("level") == []


@pytest.mark.long
def test_doctor_reports_an_expiring_certificate_until_it_is_replaced(tmp_path):
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("old")
    with running(PYKVD, [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]) as server:
        doctor = Doctor(server)
        assert "replace the file" in doctor.finds("certificates", "expires in 23h")["advice"]
        authority.issue("new", ends=YEAR).copy_to(pair)
        doctor.is_content("certificates")


@pytest.mark.long
def test_doctor_reports_mixed_releases_until_the_upgrade_is_finished(tmp_path):
    with clustered() as cluster:
        old = cluster["n3"]
        old.kind = released(LAST, tmp_path)
        cluster.start()
        doctor = Doctor(*cluster)
        assert "finish the upgrade" in doctor.finds("releases", rf"pykvd {LAST} \(n3\)")["advice"]
        for member in cluster:
            assert page(member.url)["status"] != "ok"
        old.stop()
        old.kind = PYKVD
        old.start()
        doctor.is_content("releases")


@pytest.mark.long
def test_doctor_reports_a_public_port_until_auth_and_tls_are_on(tmp_path):
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("server", ends=YEAR)
    with clustered(["n1"]) as cluster:
        (member,) = cluster
        # It is no loopback address, but leads to this machine.
        public = f"0.0.0.0:{member.client_port}"
        member.flags += (f"--advertise-client-urls=http://{public}",)
        member.start()
        doctor = Doctor(member)
        assert "`--cert-file`" in doctor.finds("exposure", "TLS is off for clients")["advice"]
        finding = doctor.finds("exposure", "auth is off")
        doctor.follow({"advice": finding["advice"].replace("add root", "add root:secret")})
        member.stop()
        member.flags += (
            f"--listen-client-urls=https://{member.endpoint}",
            f"--advertise-client-urls=https://{public}",
            f"--cert-file={pair.cert}",
            f"--key-file={pair.key}",
        )
        member.start()
        doctor = Doctor(member, flags=[f"--cacert={authority.file}", "--user=root:secret"])
        doctor.is_content("exposure")
        assert doctor.last["complete"]


def test_doctor_reports_members_that_differ_in_backups_auditing_auth_or_snapshots(tmp_path):
    authority = CertificateAuthority(tmp_path)
    odd = {
        "backup-log": "false",
        "backup-lag": "30s",
        "audit-log": "writes",
        "require-auth": "true",
        "snapshot-format": "etcd",
    }
    with clustered() as cluster:
        for each in cluster:
            each.flags += ("--client-cert-auth", f"--trusted-ca-file={authority.file}")
        cluster["n3"].flags += tuple(f"--{flag}={value}" for flag, value in odd.items())
        for each in cluster:
            each.spawn()
        cluster["n1"].wait_ready()
        doctor = Doctor(cluster["n1"])
        for flag, value in odd.items():
            doctor.finds("drift", rf"--{flag} differs: \w+ \(n1, n2\), {value} \(n3\)")
