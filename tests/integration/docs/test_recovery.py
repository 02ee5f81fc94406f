"""docs/recovery.md, and replacing a member: the commands as they are written, on three hosts."""

import pytest

from tests.harness.wait import wait_until
from tests.integration.deploy.machines import PATIENCE
from tests.integration.docs.hosts import Hosts
from tests.integration.docs.production import (
    APPLICATION,
    NAMES,
    START,
    client,
    folder,
    hosts,  # noqa: F401
    is_archived,
    wait_for,
    without_install,
)
from tests.integration.docs.samples import sample

FORCE, RESTORE = sample("recovery.md", "force-new-cluster"), sample("recovery.md", "--latest")
REPLACE = without_install(sample("operating.md", "hosts install"))
RESTART = "sudo systemctl start --no-block pykvd"
LOSE = "sudo systemctl stop pykvd\nsudo rm -r /var/lib/pykvd/default.etcd"
THREE_VOTERS = "pykvctl member list | grep -c 'started.*false$' | grep -x 3"
GREETING = "pykvctl get /shop/greeting --print-value-only"

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture
def cluster(hosts: Hosts) -> Hosts:  # noqa: F811
    hosts.run(START)
    hosts.run(APPLICATION)
    return hosts


def test_the_recovery_guides_commands_replace_a_lost_member(cluster: Hosts) -> None:
    before = cluster.run("pykvctl member list")
    cluster.run(f"{LOSE}\nsudo rm -r /etc/pykvd", NAMES[2])
    cluster.run(REPLACE)
    (old,) = (line.split(",")[0] for line in before.splitlines() if NAMES[2] in line)
    wait_for(cluster, f"! pykvctl member list | grep {old} && {THREE_VOTERS}")
    wait_for(cluster, f"ETCDCTL_ENDPOINTS=https://{NAMES[2]}:2379 {GREETING}", "hello")


def test_the_recovery_guide_rebuilds_a_cluster_from_one_survivor(cluster: Hosts) -> None:
    wait_for(cluster, f"ETCDCTL_ENDPOINTS=https://{NAMES[0]}:2379 {GREETING}", "hello")
    for name in NAMES[1:]:
        cluster.run(LOSE, name)
    cluster.run(FORCE, NAMES[0])
    for name in NAMES[1:]:
        cluster.run(RESTART, name)
    wait_for(cluster, THREE_VOTERS)
    wait_for(cluster, GREETING, "hello")


def test_the_recovery_guide_restores_a_cluster_with_its_keys_and_auth(cluster: Hosts) -> None:
    with client(cluster, NAMES[0], folder(cluster, "users/shop")) as shop:
        revision = shop.get("/shop/greeting").mod_revision
    wait_until(lambda: is_archived(cluster, revision), "the archive", PATIENCE, pause=1)
    cluster.run(f"echo yes | {RESTORE}")
    wait_for(cluster, THREE_VOTERS)
    wait_for(cluster, f"(. pykvd-cluster/users/shop/env && {GREETING})", "hello")
    assert "Authentication Status: true" in cluster.run("pykvctl auth status")
