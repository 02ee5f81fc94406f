"""The commands of docs/production.md, and three hosts to run them on."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from pykvd.client import TLS, Client
from tests.harness.wait import wait_until
from tests.integration.cluster.namespaces import available
from tests.integration.deploy.machines import PATIENCE, ROOT, lan
from tests.integration.docs.hosts import Hosts, hosts_on
from tests.integration.docs.samples import samples

NAMES = ("n1.example.com", "n2.example.com", "n3.example.com")


def without_install(script: str) -> str:
    """These hosts have pykvd and no package index; tests/hosts runs that command too."""
    return re.sub("pykvctl hosts install .*\n", "", script)


def scripts(page: str) -> list[str]:
    return [without_install(each.text) for each in samples(ROOT / "docs" / page)]


START, APPLICATION, CHECK, BACKUPS = scripts("production.md")


@pytest.fixture
def hosts() -> Iterator[Hosts]:
    if not available():
        pytest.skip("network namespaces need root and iproute2")
    with lan() as network, hosts_on(network) as hosts:
        for name in NAMES:
            hosts.add(name)
        yield hosts


def folder(hosts: Hosts, path: str) -> Path:
    return hosts.path("laptop") / "pykvd-cluster" / path


def client(hosts: Hosts, name: str, files: Path | None, trust: Path | None = None) -> Client:
    """A client of one member, with the certificate in `files`; with neither, without TLS."""
    trust = trust or files
    own = {"cert": str(files / "tls.crt"), "key": str(files / "tls.key")} if files else {}
    tls = trust and TLS(ca=str(trust / "ca.crt"), server_name=name, **own)
    return Client(f"{hosts.addresses[name]}:2379", tls=tls, timeout=PATIENCE)


def wait_for(hosts: Hosts, script: str, expected: str = "") -> None:
    """Repeat a command whose answer depends on work in the background."""
    attempts = []

    def succeeds() -> bool:
        attempts.append(hosts.attempt(script))
        return attempts[-1].returncode == 0 and expected in attempts[-1].stdout

    try:
        wait_until(succeeds, script, PATIENCE, pause=2)
    finally:
        print(attempts[-1])


def is_archived(hosts: Hosts, revision: int) -> bool:
    with suppress(pykvd.backup.ArchiveError):
        return any(each.last >= revision for each in pykvd.backup.list(f"{hosts.backups}/pykvd"))
    return False
