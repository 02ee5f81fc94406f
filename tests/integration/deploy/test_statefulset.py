"""What befalls a StatefulSet needs no hand work. Long: some ten seconds a story."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import yaml

from pykvd.client import TLS, Client
from tests.harness import wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.deploy import writer
from tests.integration.deploy.kubernetes import SEARCH, StatefulSet, manifests
from tests.integration.deploy.machines import Container, wait_voters

if TYPE_CHECKING:
    from tests.integration.deploy.machines import Lan, Machine

pytestmark = pytest.mark.long

MANIFESTS = Path(__file__).parents[3] / "deploy" / "kubernetes"
#: For members that share a busy machine and have their data in memory.
QUICK = {"stabilization-time": "300ms", "unsafe-no-fsync": "true"}


def pykvd(network: Lan, **flags: Any) -> StatefulSet:
    """The StatefulSet of the manifests, with other values for some flags."""
    changed = QUICK | {name.replace("_", "-"): str(value) for name, value in flags.items()}
    return StatefulSet(network, manifests(MANIFESTS), changed)


def write(pods: StatefulSet, ordinal: int, text: str) -> None:
    with pods.pods[ordinal].client() as client:
        client.put("key", text, timeout=60)


def read(pods: StatefulSet, ordinal: int) -> str:
    with pods.pods[ordinal].client() as client:
        found = client.get("key", timeout=60)
    assert found
    return found.value.decode()


def wait_all_vote(pods: StatefulSet) -> None:
    """All pods are members with a vote, and nothing else is."""
    for machine in pods.pods.values():
        wait_voters(machine, pods.names())
    pods.wait_ready()


def test_a_statefulset_scales_up_and_down_without_losing_data(network: Lan) -> None:
    pods = pykvd(network, bootstrap_expect=1, remove_dead_after="3s")
    for number, replicas in enumerate((1, 3, 5, 3, 5)):
        pods.scale(replicas)
        wait_all_vote(pods)
        if number:
            assert read(pods, replicas - 1) == str(number - 1)
        write(pods, 0, str(number))


def leave(pods: StatefulSet, ordinal: int) -> None:
    """`pykvctl member leave` in a pod, which Kubernetes then restarts."""
    machine = pods.pods[ordinal]
    endpoint = f"--endpoints={machine.address}:2379"

    def left() -> bool:
        command = [sys.executable, "-m", "pykvctl", endpoint, "member", "leave"]
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0 or "unhealthy cluster" in done.stderr, done.stderr
        return done.returncode == 0

    wait_until(left, "the member to leave", pause=0.5)
    assert machine.process
    assert machine.process.wait(60) == 0
    pods.move(ordinal)
    pods.pods[ordinal].wait_log("stays out")


def test_a_statefulset_scaled_down_as_documented_survives_a_restart(network: Lan) -> None:
    pods = pykvd(network)
    pods.scale(5)
    wait_all_vote(pods)
    leave(pods, 4)
    leave(pods, 3)
    pods.scale(3)
    wait_all_vote(pods)
    pods.pods[0].end()
    write(pods, 1, "with two of three")
    pods.move(0)
    shutil.rmtree(pods.volume(3))
    pods.scale(5)
    (pods.volume(4) / "default.etcd" / "member" / "left").unlink()
    wait_all_vote(pods)
    assert read(pods, 4) == "with two of three"


def test_a_statefulset_recovers_from_two_lost_disks_by_forcing_a_new_cluster(network: Lan) -> None:
    pods = pykvd(network)
    pods.scale(3)
    wait_all_vote(pods)
    write(pods, 1, "kept")
    for ordinal in (0, 2):
        pods.pods[ordinal].end(signal.SIGKILL)
    for ordinal in (0, 2):
        pods.move(ordinal, keep_volume=False)
    pods.pods[1].wait_log("a majority of the voters has lost its data")
    (pods.volume(1) / "default.etcd" / "force-new-cluster").touch()
    pods.move(1)
    wait_all_vote(pods)
    assert read(pods, 0) == "kept"


def start_writer(network: Lan, pods: StatefulSet) -> Machine:
    """A machine that writes through the names of the pods all the time."""
    machine = network.machine("writer", SEARCH)
    endpoints = [f"{name}.{pods.service}.default.svc:2379" for name in pods.names()]
    machine.run(Container([sys.executable, writer.__file__, *endpoints], {}, {}))
    return machine


def end_writer(machine: Machine) -> dict[str, float]:
    assert machine.end(signal.SIGTERM) == 0
    result: dict[str, float] = json.loads(machine.log.read_text().splitlines()[-1])
    return result


def test_writes_continue_during_a_rolling_restart_of_a_statefulset(network: Lan) -> None:
    """Writes go on while every pod is replaced by one with another address."""
    pods = pykvd(network)
    pods.scale(3)
    wait_all_vote(pods)
    machine = start_writer(network, pods)
    pods.roll()
    result = end_writer(machine)
    with pods.pods[0].client() as client:
        assert client.count("writer/", prefix=True) >= result["count"] > 0
    wait_all_vote(pods)


@pytest.mark.parametrize("keep_volume", [True, False])
def test_a_moved_pod_rejoins_with_or_without_its_volume(network: Lan, keep_volume: bool) -> None:
    pods = pykvd(network)
    pods.scale(3)
    wait_all_vote(pods)
    for ordinal in (0, 2):
        write(pods, 1, f"before {ordinal}")
        pods.move(ordinal, keep_volume=keep_volume, kill=True)
        wait_all_vote(pods)
        assert read(pods, ordinal) == f"before {ordinal}"


def test_a_statefulset_keeps_its_data_when_all_pods_are_killed_at_once(network: Lan) -> None:
    pods = pykvd(network)
    pods.scale(3)
    wait_all_vote(pods)
    write(pods, 0, "kept")
    for machine in pods.pods.values():
        assert machine.process
        machine.process.kill()
    for ordinal in range(3):
        pods.move(ordinal, kill=True)
    wait_all_vote(pods)
    assert read(pods, 2) == "kept"


def test_pods_form_a_cluster_when_their_dns_names_resolve_late(network: Lan) -> None:
    pods = pykvd(network)
    pods.scale(3, resolvable=False)
    for machine in pods.pods.values():
        machine.wait_log("waiting for a cluster")
    pods.publish()
    wait_all_vote(pods)


@pytest.mark.parametrize(
    "join", ["_peer._tcp.pykvd-peers.default.svc.cluster.local", "pykvd-peers.default.svc"]
)
def test_pods_join_over_tls_by_srv_records_a_shared_name_or_client_urls(
    network: Lan, join: str
) -> None:
    """By SRV records or a name with several addresses; the fourth joins by client URLs."""
    authority = CertificateAuthority(network.home)
    names = ["localhost", "pykvd", "*.pykvd-peers.default.svc", "pykvd-peers.default.svc"]
    names += ["*.pykvd-peers.default.svc.cluster.local"]
    pair = authority.issue("tls", hosts=names)
    secret = network.home / "secret"
    secret.mkdir()
    for name, file in (("tls.crt", pair.cert), ("tls.key", pair.key), ("ca.crt", authority.file)):
        (secret / name).write_bytes(file.read_bytes())
    resources = manifests(MANIFESTS, "tls")
    pods = StatefulSet(network, resources, QUICK | {"join": join}, {"pykvd-tls": secret})
    pods.scale(3)
    pods.wait_ready()
    clients = (f"https://pykvd-{each}.pykvd-peers.default.svc:2379" for each in (0, 1))
    pods.set_flags({"join": ",".join(clients)})
    pods.scale(4)
    pods.wait_ready()
    tls = TLS(ca=authority.file, server_name="pykvd")
    with Client(f"https://{pods.pods[3].address}:2379", tls=tls) as client:
        assert len(client.cluster.members()) == 4


def test_a_classic_etcd_statefulset_manifest_forms_a_cluster(network: Lan) -> None:
    """Every member lists the full names and advertises the short ones."""
    file = Path(__file__).with_name("classic.yaml")
    pods = StatefulSet(network, [*yaml.safe_load_all(file.read_text())])
    pods.scale(3)
    for machine in pods.pods.values():
        wait_voters(machine, pods.names())
