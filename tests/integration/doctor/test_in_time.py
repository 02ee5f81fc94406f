"""Trouble that is still to come: little room, old certificates, and set-ups that are amiss."""

import shutil
import subprocess
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from urllib.request import urlopen

import pytest

import pykvd
from pykvctl.provisioning.hosts import MEMBER
from pykvd.client import TLS
from pykvd.doctor.samples import Samples
from tests.harness import wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import Doctor, texts

YEAR = timedelta(days=365)


@pytest.fixture
def member():
    with clustered(["n1"]) as cluster:
        yield cluster["n1"]


def start_with_tmpfs(member, path):
    """Start it with 400 MiB at `path`, in a namespace of its own; returns our way there."""
    script = 'mount -t tmpfs -o size=400m none "$0" && exec "$@"'
    mounting = ("unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, str(path))
    if not shutil.which("unshare") or subprocess.run([*mounting, "true"], check=False).returncode:
        pytest.skip("no disk can be mounted here")
    member.kind = replace(member.kind, command=(*mounting, *member.kind.command))
    member.start()
    return Path(f"/proc/{member.pid}/root{path}")


def metric(member, name):
    with urlopen(f"{member.url}/metrics", timeout=60) as answer:
        return Samples(answer.read().decode()).value(name)


def test_doctor_reports_a_disk_filled_by_other_files_until_they_are_removed(member):
    member.data.mkdir(parents=True, exist_ok=True)
    other = start_with_tmpfs(member, member.data) / "other"
    doctor = Doctor(member)
    for severity in ("warning", "critical"):
        with other.open("ab") as file:
            file.writelines([bytes(1 << 20)] * 180)
        assert doctor.finds("space", "free on the disk of --data-dir")["severity"] == severity
        assert "used), but the disk of n1 has only" in texts(doctor.last)
    other.unlink()
    doctor.is_content("space")


def test_doctor_reports_memory_use_near_the_cgroup_limit(member):
    # Only root can make a real group. These are the files of cgroups 2 and 1.
    groups = start_with_tmpfs(member, "/sys/fs/cgroup")
    (groups / "memory").mkdir()
    limits = [groups / "memory.max", groups / "memory/memory.limit_in_bytes"]
    for file in limits:
        file.write_text(f"{metric(member, 'pykvd_memory_used_bytes'):.0f}")
    doctor = Doctor(member)
    assert "raise its limit" in doctor.finds("memory", "n1 uses")["advice"]
    for file in limits:
        file.write_text("max")
    doctor.is_content("memory")


def start_with_tls(member, authority, *flags):
    """Start it, and return a doctor with root's certificate."""
    pair, root = authority.issue("server", ends=YEAR), authority.issue("root", ends=YEAR)
    member.flags += (
        f"--listen-client-urls=https://{member.endpoint}",
        f"--advertise-client-urls=https://{member.endpoint}",
        *(f"--cert-file={pair.cert}", f"--key-file={pair.key}", "--client-cert-auth"),
        *(f"--trusted-ca-file={authority.file}", *flags),
    )
    member.start()
    files = [f"--cacert={authority.file}", f"--cert={root.cert}", f"--key={root.key}"]
    return Doctor(member, flags=files)


@pytest.mark.parametrize("workers", [0, pytest.param(2, marks=pytest.mark.long)])
def test_doctor_warns_of_an_expiring_client_certificate_until_it_is_out_of_use(
    member, tmp_path, workers
):
    authority = CertificateAuthority(tmp_path, ends=YEAR)
    doctor = start_with_tls(member, authority, f"--workers={workers}")

    def client(pair):
        tls = TLS(str(authority.file), str(pair.cert), str(pair.key))
        return pykvd.Client(f"https://{member.endpoint}", tls=tls, timeout=60)

    renewed = authority.issue("new", common_name="shop", ends=YEAR)
    with client(authority.issue("shop")) as old, client(renewed) as new:
        old.get("key")
        new.get("key")
        doctor.finds("certificates", 'the client "shop" expires in 23h')
    doctor.is_content("certificates")


def test_doctor_reports_auth_off_on_a_member_set_up_for_tls_until_its_advice_is_followed(
    member, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)  # the advice writes root.password
    authority = CertificateAuthority(tmp_path, ends=YEAR)
    doctor = start_with_tls(member, authority, f"--peer-cert-allowed-cn={MEMBER}")
    finding = doctor.finds("setup", "auth is off")
    assert finding["advice"].startswith("restore")  # new hosts look the same before their restore
    doctor.follow(finding)
    member.stop()
    member.start()
    doctor.is_content("setup")


def test_doctor_reports_flags_that_differ_between_members_and_metrics_count_leader_transfers():
    with clustered() as cluster:
        odd = cluster["n3"]
        odd.flags += ("--quota-backend-bytes=1GB",)
        cluster.start()
        doctor = Doctor(*cluster)
        doctor.finds("drift", r"--quota-backend-bytes .* 2147483648 \(n1, n2\), 1000000000 \(n3\)")
        odd.stop()
        odd.flags = odd.flags[:-1]
        odd.start()
        doctor.is_content("drift")

        def all_have_seen_handovers():
            doctor.run(f"move-leader {cluster.followers()[0].id:x}")
            return all(metric(each, "pykvd_leader_handovers_seen_total") >= 4 for each in cluster)

        wait_until(all_have_seen_handovers, "four handovers")
