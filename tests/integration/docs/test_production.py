"""docs/production.md and docs/certificates.md: every command as it is written, on three hosts."""

import re
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from pykvd.client import Client, errors
from tests.harness.wait import wait_until
from tests.integration.deploy.machines import PATIENCE, ROOT
from tests.integration.docs.hosts import Hosts
from tests.integration.docs.production import (
    APPLICATION,
    BACKUPS,
    CHECK,
    NAMES,
    START,
    client,
    folder,
    hosts,  # noqa: F401
    is_archived,
    scripts,
    wait_for,
)

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811

NEW = "n4.example.com"


USERS, ADD, RENEW, *_REST = scripts("certificates.md")
ROTATION, (CERTIFY, BOTH_WAYS, MOVE_CLIENTS, HTTPS_ONLY, ENABLE) = _REST[:3], _REST[3:]

pytestmark = pytest.mark.timeout(600)


def wait_serving(member: Client) -> None:
    def serves() -> bool:
        with suppress(errors.Unavailable):
            return bool(member.auth.status())
        return False

    wait_until(serves, "the member", PATIENCE, pause=0.2)


def assert_refused(hosts: Hosts, files: Path | None, trust: Path | None) -> None:
    def is_refused(name: str) -> bool:
        """A read is repeated until its timeout, which on a busy machine may come first."""
        with client(hosts, name, files, trust) as stranger, pytest.raises(errors.EtcdError) as end:
            stranger.get("/shop/greeting", timeout=0.5)
        return bool(re.search("certificate|TLS port", str(end.value)))

    for name in NAMES:
        wait_until(partial(is_refused, name), f"the refusal of {name}")


def write_through_all(hosts: Hosts, files: Path | None, written: list[str]) -> None:
    """Each member takes a new connection and a write, and has all earlier ones."""
    for name in NAMES:
        with client(hosts, name, files) as shop:
            wait_serving(shop)
            written.append(f"/shop/written/{len(written):03}")
            shop.put(written[-1], "x")
            found = shop.range("/shop/written/", prefix=True)
            assert [each.key.decode() for each in found] == written


def is_well(report: str) -> bool:
    """Whether the doctor finds no fault in the setup; it may in the speed of a busy machine."""
    print(report)
    faults = re.search(
        r"^(?!ok)\w+\t(members|clusters|backups|certificates|exposure)\t",
        report,
        re.IGNORECASE | re.MULTILINE,
    )
    return "3 of 3 members are up" in report and not faults


def test_following_the_production_guide_gives_a_cluster_with_tls_auth_and_backups(
    hosts: Hosts, tmp_path: Path
) -> None:
    assert hosts.run(f"id -u; getent hosts {NAMES[0]}", NAMES[0]).startswith("1000\n127.0.1.1 ")
    start, enable = START.split("pykvctl auth init")
    hosts.run(start)
    admin = folder(hosts, "admin")
    for name in NAMES:
        with client(hosts, name, admin) as root:
            wait_serving(root)
            assert not root.auth.status().enabled
    assert_refused(hosts, None, admin)
    assert_refused(hosts, None, None)
    for _ in range(2):
        hosts.run(f"pykvctl auth init{enable}")
        hosts.run(APPLICATION)

    with client(hosts, NAMES[1], folder(hosts, "users/shop")) as shop:
        greeting = shop.get("/shop/greeting")
        assert greeting.value == b"hello"
        with pytest.raises(errors.PermissionDenied):
            shop.put("/shopping", "x")
    for name in NAMES:
        assert "Permission denied" in hosts.attempt("cat /etc/pykvd/tls.key", name).stderr
        assert hosts.run("ls -A | grep -v exported || true", name) == ""
    ask = "curl --silent --fail --cacert ca.crt --cert tls.crt --key tls.key https://n1.example.com"
    assert hosts.attempt("curl --silent http://n1.example.com:2381/metrics").returncode == 7

    wait_until(lambda: is_archived(hosts, greeting.mod_revision), "the backup", PATIENCE, 0.5)
    doctor, others = CHECK.split("\n", 1)
    wait_until(lambda: is_well(hosts.attempt(doctor).stdout), "the doctor", PATIENCE, pause=2)
    hosts.run(others)
    scraped = hosts.run(f"(cd pykvd-cluster/users/prometheus && {ask}:2379/metrics)")
    assert "etcd_server_has_leader" in scraped
    assert hosts.attempt(f"cd pykvd-cluster/users/shop && {ask}:2380/version").returncode
    log = hosts.path(NAMES[0], "run/pykvd.log")
    wait_until(lambda: "certificate authentication failed" in log.read_text(), "a user's refusal")

    *rehearsal, removal = BACKUPS.splitlines()
    hosts.run("\n".join(rehearsal))
    shutil.copytree(hosts.path(NAMES[0]) / "rehearsal.etcd", tmp_path / "restored")
    hosts.run(removal)
    password = (admin / "root.password").read_text().strip()
    with (
        pykvd.serve(data_dir=tmp_path / "restored") as restored,
        Client(restored.endpoint, user="root", password=password, timeout=PATIENCE) as root,
    ):
        assert root.get_text("/shop/greeting") == "hello"

    hosts.run(USERS)
    with client(hosts, NAMES[2], folder(hosts, "users/alice")) as alice:
        assert alice.get_text("/shop/greeting") == "hello"

    hosts.add(NEW)
    hosts.run(ADD)
    with client(hosts, NAMES[0], admin) as root:
        wait_until(
            lambda: [each.is_learner for each in root.cluster.members()] == [False] * 4,
            "the new member's vote",
            PATIENCE,
            pause=0.5,
        )
    with client(hosts, NEW, admin) as root:
        wait_serving(root)
        assert root.get_text("/shop/greeting") == "hello"


@pytest.mark.long
def test_the_cluster_serves_while_its_ca_is_rotated(hosts: Hosts, tmp_path: Path) -> None:
    hosts.run(START + APPLICATION)
    shop, held, written = folder(hosts, "users/shop"), tmp_path / "held", []
    first = Path(shutil.copytree(shop, tmp_path / "first"))
    other = hosts.attempt(f"pykvctl init --dir other {NAMES[0]} && sh other/deploy.sh")
    assert "has no CA of this folder" in other.stderr
    for step in (RENEW, *ROTATION):
        # The application gets its files last, as late as the manual allows.
        shutil.copytree(shop, held, dirs_exist_ok=True)
        for line in step.splitlines():
            hosts.run(line)
            write_through_all(hosts, held, written)
            write_through_all(hosts, shop, written)
    assert_refused(hosts, first, shop)
    assert_refused(hosts, shop, first)


@pytest.mark.parametrize("joins", [True, pytest.param(False, marks=pytest.mark.long)])
def test_the_cluster_serves_while_tls_is_turned_on(hosts: Hosts, joins: bool) -> None:
    sample = (ROOT / "deploy/systemd/pykvd.conf").read_text()
    wanted = "LISTEN_PEER|INITIAL|JOIN|BOOTSTRAP" if joins else "LISTEN_PEER|INITIAL"
    plain = re.sub(f"#(ETCD_({wanted}))", r"\1", sample)
    plain = re.sub(r"(LISTEN_CLIENT_URLS=http://)127.0.0.1", r"\g<1>0.0.0.0", plain)
    listed = ",".join(f"{name[:2]}=http://{name}:2380" for name in NAMES)
    for name in NAMES:
        own = re.sub(r"http://(127.0.0.1|n1.example.com)", f"http://{name}", plain)
        own = own.replace("NAME=n1", f"NAME={name[:2]}")
        own += "" if joins else f"ETCD_INITIAL_CLUSTER={listed}\n"
        (hosts.path(name) / "pykvd.conf").write_text(own)
        hosts.run(
            "sudo useradd --system --user-group pykvd\n"
            "sudo install -D -m 644 pykvd.conf /etc/pykvd/pykvd.conf\n"
            f"sudo install -D -t /etc/systemd/system {ROOT}/deploy/systemd/pykvd.service\n"
            "sudo systemctl enable --now --no-block pykvd",
            name,
        )
    written: list[str] = []
    write_through_all(hosts, None, written)

    assert hosts.run(CERTIFY).count("Kept /etc/pykvd/pykvd.conf") == len(NAMES)
    for name in NAMES:
        hosts.run(BOTH_WAYS, name)
        write_through_all(hosts, None, written)
    hosts.run(MOVE_CLIENTS)
    shop = folder(hosts, "users/shop")
    # Without --join one host at a time, to see that the cluster serves in between.
    for step in [HTTPS_ONLY] if joins else (re.sub(r"\$\(ls .*\)", n, HTTPS_ONLY) for n in NAMES):
        hosts.run(step)
        write_through_all(hosts, shop, written)

    listing = hosts.run(ENABLE)
    for name in NAMES:
        assert f"https://{name}:2380" in listing
        wait_for(hosts, "pykvctl member list", f"https://{name}:2380, https://{name}:2379")
    assert_refused(hosts, None, None)
    assert_refused(hosts, None, shop)
    write_through_all(hosts, shop, written)
