"""docs/troubleshooting.md, "Certificates have expired": each way out, as it is written."""

import shutil
from datetime import timedelta

import pytest

from pykvd.client import TLS, Client, errors
from tests.harness.aged_folders import YESTERDAY, end_ca, end_certificates, redated
from tests.harness.wait import wait_until
from tests.integration.cluster.namespaces import available
from tests.integration.deploy.machines import PATIENCE, lan
from tests.integration.docs.hosts import hosts_on
from tests.integration.docs.samples import sample

MEMBERS = sample("troubleshooting.md", "hosts apply --renew")
USER = sample("troubleshooting.md", "init --renew")
CA = sample("troubleshooting.md", "--rotate-ca")
SHORT_LIFE = timedelta(seconds=2)
THREE = ("n1", "n2", "n3")

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def hosts():
    if not available():
        pytest.skip("network namespaces need root and iproute2")
    with lan() as network, hosts_on(network) as hosts:
        yield hosts


def start(hosts, names):
    """Starts a cluster in which the user shop has written a key; returns the cluster's folder."""
    for name in names:
        hosts.add(name)
    hosts.run(
        f"pykvctl init {' '.join(names)}; sh pykvd-cluster/deploy.sh; . pykvd-cluster/admin/env\n"
        "pykvctl auth init; pykvctl auth app shop /shop/; pykvctl put /shop/a kept"
    )
    return hosts.path("laptop") / "pykvd-cluster"


def read(hosts, name, files, timeout=PATIENCE):
    """What a new connection to one member reads, or its error."""
    paths = [str(files / each) for each in ("ca.crt", "tls.crt", "tls.key")]
    tls = TLS(ca=paths[0], cert=paths[1], key=paths[2], server_name=name)
    with Client(f"{hosts.addresses[name]}:2379", tls=tls, timeout=timeout) as client:
        try:
            return client.get_text("/shop/a")
        except errors.EtcdError as error:
            return str(error)


def let_members_expire(hosts, folder):
    """Gives the members the folder's short-lived files, and restarts them after their end."""
    for name in THREE:
        for file in ("ca.crt", "tls.crt"):
            shutil.copyfile(folder / "hosts" / name / file, hosts.path(name, f"etc/pykvd/{file}"))
    wait_until(
        lambda: "certificate has expired" in read(hosts, "n1", folder / "users/shop", 0.5),
        "the end of the certificates",
    )
    for name in THREE:
        hosts.run("sudo systemctl stop pykvd; sudo systemctl enable --now --no-block pykvd", name)


def test_members_with_expired_certificates_serve_again_without_a_restart(hosts):
    folder = start(hosts, THREE)
    end_certificates(folder, SHORT_LIFE)
    let_members_expire(hosts, folder)
    assert "n1/tls.crt expired on" in hosts.attempt("pykvctl hosts apply --dry-run").stderr
    assert "starting" not in hosts.run(MEMBERS)
    assert [read(hosts, name, folder / "users/shop") for name in THREE] == ["kept"] * 3


def test_a_user_whose_client_certificate_expired_can_read_again_after_the_documented_renewal(hosts):
    folder = start(hosts, ["n1"])
    shop = folder / "users/shop"
    end_certificates(folder, SHORT_LIFE, "users/shop")
    wait_until(lambda: "it has expired" in read(hosts, "n1", shop, 0.5), "the user's end")
    hosts.run(USER)
    assert read(hosts, "n1", shop) == "kept"


@pytest.mark.parametrize("is_reissued", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_cluster_whose_ca_has_expired_serves_again_after_a_rotation(hosts, is_reissued):
    folder = start(hosts, THREE)
    steps = CA
    if is_reissued:
        reissued = redated(folder, folder / "admin/ca.crt", timedelta(days=1000))
        (hosts.path("laptop") / "new.crt").write_bytes(reissued)
        own = "--ca-cert new.crt --ca-key pykvd-cluster/admin/ca.key"
        steps = CA.replace("--rotate-ca", f"--rotate-ca {own}")
    end_ca(folder, SHORT_LIFE)
    end_certificates(folder, SHORT_LIFE)
    let_members_expire(hosts, folder)
    assert "--rotate-ca" in hosts.attempt("pykvctl hosts apply --dry-run").stderr
    rotate, renew, *drop = steps.splitlines()
    for script in (f"{rotate}\n{renew}", "\n".join(drop)):
        hosts.run(script)
        assert [read(hosts, name, folder / "users/shop") for name in THREE] == ["kept"] * 3


@pytest.mark.long
def test_pykvctl_hosts_restore_refuses_an_expired_ca_and_works_after_the_advised_commands(hosts):
    folder = start(hosts, ["n1"])
    hosts.run("pykvctl snapshot save saved.db")
    hosts.run("sudo systemctl stop pykvd; sudo rm -r /etc/pykvd /var/lib/pykvd", "n1")
    end_ca(folder, YESTERDAY)
    restore = "pykvctl hosts restore --snapshot saved.db --yes"
    advice = hosts.attempt(restore).stderr.split("`")[1::2]
    assert not hosts.path("n1", "etc/pykvd").exists()
    hosts.run("\n".join([*advice, restore]))
    assert read(hosts, "n1", folder / "users/shop") == "kept"
