"""With --join no member starts a second cluster in silence, and none waits for itself."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.harness import wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.cluster.pages import page
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.self_joining import forming, wait_voters  # noqa: F401 - a fixture

OLD_COPY = "has an old copy of its data"


@pytest.mark.long
def test_member_started_on_an_old_copy_of_its_data_exits_even_after_its_peer_stops_again(
    forming,  # noqa: F811
):
    one, two, three = forming
    one.start()
    one.stop()
    copy = shutil.copytree(one.data, one.home / "copy")
    forming.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    put(two, b"key", b"value")
    for member in forming:
        member.kill()
    one.wipe()
    shutil.copytree(copy, one.data)
    two.spawn()
    wait_until(lambda: "waiting for members" in two.messages(), "the witness to run")

    one.spawn()
    assert one.wait_exit() == 1
    assert OLD_COPY in one.messages()
    assert "--join replaces the old member" in one.messages()
    two.kill()
    one.spawn()
    assert one.wait_exit() == 1
    assert OLD_COPY in one.messages()

    one.flags += ("--on-damage=rejoin",)
    for member in (two, three):
        member.spawn()
    two.wait_ready()
    one.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    assert get(one, b"key") == b"value"


def test_members_bootstrapped_separately_then_given_join_warn_of_multiple_clusters(forming):  # noqa: F811
    one, two, _ = forming
    join = one.join
    for member in (one, two):
        member.join, member.expected = "", 0
        member.spawn()
    for member in (one, two):
        member.wait_ready()
        assert "warning" not in json.loads(page(member, "/health"))
        member.kill()
    for member in (one, two):
        member.join = join
        member.spawn()
    one.wait_ready()

    said = f"reaches another cluster at {two.peer_url}"
    wait_until(lambda: said in one.messages(), "the warning")
    assert said in json.loads(page(one, "/health"))["warning"]
    assert f'pykvd_join_other_cluster{{address="{two.peer_url}"}} 1' in page(one, "/metrics")
    command = [sys.executable, "-m", "pykvctl", "--endpoints", one.endpoint, "doctor"]
    command.append("--dial-timeout=20s")
    doctor = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert doctor.returncode == 1
    assert said in " ".join(doctor.stdout.split())

    two.kill()
    two.wipe()
    two.start()
    wait_until(lambda: "warning" not in json.loads(page(one, "/health")), "the warning to end")


@pytest.mark.parametrize("known_by", ["name", "address"])
def test_member_whose_join_url_is_its_own_peer_url_starts_without_a_tls_rejection(
    forming,  # noqa: F811
    tmp_path,
    known_by,
):
    """As where its own name is 127.0.1.1: the call comes from an address of no certificate."""
    member, authority = forming["n1"], CertificateAuthority(tmp_path, "ca")
    pair = authority.issue("n1", hosts=("n1.invalid",))
    member.join = f"https://{'localhost' if known_by == 'name' else '127.0.0.1'}:{member.peer_port}"
    member.flags += (
        f"--listen-peer-urls=https://127.0.0.1:{member.peer_port}",
        f"--initial-advertise-peer-urls=https://localhost:{member.peer_port}",
        f"--peer-cert-file={pair.cert}",
        f"--peer-key-file={pair.key}",
        f"--peer-trusted-ca-file={authority.file}",
        "--peer-client-cert-auth",
    )
    member.start()
    assert "rejected" not in member.messages()
    assert put(member, b"key", b"value") == 2
