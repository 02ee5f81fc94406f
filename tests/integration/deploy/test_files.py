"""What lies in `deploy/` is valid, and starts."""

from __future__ import annotations

import configparser
import os
import re
import shlex
import socket
import subprocess
import sys
from pathlib import Path

import compose_spec
import kubernetes_validate
import pytest

from pykvd.config import Config
from tests.harness import free_port
from tests.harness.server import memory_directory
from tests.integration.deploy.kubernetes import manifests

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "deploy"


@pytest.mark.parametrize("name", ["docker-compose.yml", "docker-compose.cluster.yml"])
def test_compose_files_are_valid(name: str) -> None:
    composed = compose_spec.PyOptions(apply_merge=True).from_yaml((DEPLOY / name).read_text())
    composed.validate()
    about = composed.to_dict()
    mounted = {
        volume.split(":")[0] for each in about["services"].values() for volume in each["volumes"]
    }
    assert mounted == about["volumes"].keys()


@pytest.mark.parametrize("components", [(), ("tls",)])
def test_the_kubernetes_manifests_pass_strict_schema_validation(
    components: tuple[str, ...],
) -> None:
    resources = manifests(DEPLOY / "kubernetes", *components)
    kinds = {resource["kind"] for resource in resources}
    assert kinds == {"NetworkPolicy", "PodDisruptionBudget", "Service", "StatefulSet"}
    for resource in resources:
        kubernetes_validate.validate(resource, "1.37", strict=True)
        selector = resource["spec"].get("selector") or resource["spec"].get("podSelector")
        assert selector.get("matchLabels", selector) == {"app.kubernetes.io/name": "pykvd"}


def uncommented(text: str) -> str:
    """A sample with its commented settings in force; prose has a space behind the `#`."""
    return re.sub(r"(?m)^#(?=[A-Za-z]|  )", "", text)


def variables(text: str) -> dict[str, str]:
    """An environment file of systemd."""
    lines = (line for line in text.splitlines() if line and not line.startswith("#"))
    return dict(line.split("=", 1) for line in lines)


def test_sample_configurations_contain_only_known_settings(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Also with all that is commented."""
    sample, settings = DEPLOY / "pykvd.yaml", DEPLOY / "systemd" / "pykvd.conf"
    everything = tmp_path / "pykvd.yaml"
    everything.write_text(uncommented(sample.read_text()))
    from_file = Config.from_file(str(everything))
    from_variables = Config.from_args([], variables(uncommented(settings.read_text())))
    for whole in (from_file, from_variables):
        assert whole.join == tuple(f"n{number}.example.com" for number in (1, 2, 3))
        assert whole.peer_client_cert_auth
    assert Config.from_file(str(sample)).join == ()
    assert Config.from_args([], variables(settings.read_text())).join == ()
    assert "warn" not in capfd.readouterr().err


def test_a_data_volume_owned_by_another_user_fails_the_start_with_chown_advice() -> None:
    """As in a container whose volume is a directory of the host; here the roles are changed."""
    if os.geteuid() != 0:
        pytest.skip("needs root, which then does without its right to write everywhere")
    url, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    with memory_directory() as volume:
        os.chown(volume, 2379, 2379)
        volume.chmod(0o755)
        done = subprocess.run(
            ["setpriv", "--bounding-set=-dac_override", sys.executable, "-m", "pykvd"]
            + [f"--data-dir={volume}/default.etcd", f"--listen-peer-urls={peers}"]
            + [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"],
            check=False,
            capture_output=True,
            text=True,
            timeout=60,
        )
    assert done.returncode == 1
    assert f"{volume} belongs to user 2379, and this process runs as user 0" in done.stderr
    assert "chown -R 0:0" in done.stderr


class Unit(configparser.RawConfigParser):
    """A unit of systemd."""

    optionxform = staticmethod(str)  # type: ignore[assignment]


def test_the_systemd_service_command_starts_and_notifies_readiness(tmp_path: Path) -> None:
    unit = Unit()
    unit.read(DEPLOY / "systemd" / "pykvd.service")
    service = unit["Service"]
    assert service["EnvironmentFile"] == "/etc/pykvd/pykvd.conf"
    url, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    environment = {
        name: value.replace("/var/lib/pykvd", str(tmp_path)).replace("http://127.0.0.1:2379", url)
        for name, value in variables((DEPLOY / "systemd" / "pykvd.conf").read_text()).items()
    }
    (program,) = shlex.split(service["ExecStart"])
    notices = tmp_path / "notices"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(notices))
        manager.settimeout(60)
        process = subprocess.Popen(
            [Path(sys.executable).with_name(Path(program).name)],
            env={"NOTIFY_SOCKET": str(notices), "ETCD_LISTEN_PEER_URLS": peers, **environment},
            stderr=subprocess.DEVNULL,
        )
        try:
            assert service["Type"] == "notify"
            assert manager.recv(100) == b"READY=1"
        finally:
            process.terminate()
            assert process.wait(30) == 0


def test_the_systemd_unit_packaged_with_pykvctl_equals_the_unit_in_the_deploy_folder() -> None:
    packaged = DEPLOY.parent / "pykvctl/provisioning/files/pykvd.service"
    assert (DEPLOY / "systemd/pykvd.service").read_text() == packaged.read_text()


def test_the_statefulset_has_memory_and_disk_for_its_quota() -> None:
    text = (DEPLOY / "kubernetes/statefulset.yaml").read_text()
    (quota,) = re.findall(r"--quota-backend-bytes=(\d+)", text)
    (memory,) = re.findall(r"limits:\s+memory: (\d+)Gi", text)
    (disk,) = re.findall(r"storage: (\d+)Gi", text)
    assert int(memory) << 30 >= 5 * int(quota)
    assert int(disk) << 30 >= 4 * int(quota)
