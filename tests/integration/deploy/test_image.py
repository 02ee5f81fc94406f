"""The commands of the Dockerfile, run without Docker."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pykvd
from tests.harness import free_port

DOCKERFILE = (Path(__file__).parents[3] / "Dockerfile").read_text().replace("\\\n", "")
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"


def instruction(pattern):
    (found,) = re.findall(f"(?m)^{pattern} (.*)", DOCKERFILE)
    return found


def test_environment_variables_override_the_defaults_of_the_docker_command(tmp_path):
    url, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    variables = {
        "PATH": PATH,
        "ETCD_DATA_DIR": str(tmp_path / "my data"),
        "ETCD_LISTEN_PEER_URLS": peers,
        "ETCD_LISTEN_CLIENT_URLS": url,
        "ETCD_ADVERTISE_CLIENT_URLS": "http://kv.example.com:2379",
    }
    process = subprocess.Popen(json.loads(instruction("CMD")), env=variables)
    try:
        with pykvd.Client(url, wait_for_server=True, timeout=60) as client:
            (member,) = client.cluster.members()
        assert list(member.client_urls) == ["http://kv.example.com:2379"]
        assert (tmp_path / "my data" / "member").is_dir()
    finally:
        process.terminate()
        assert process.wait(30) == 0, "the signal reaches the server, not a shell"


def test_the_docker_health_check_passes_without_credentials_when_auth_is_on():
    def healthy(endpoint):
        command = instruction("HEALTHCHECK .* CMD").replace("127.0.0.1:2379", endpoint)
        variables = {"PATH": PATH, "ETCDCTL_ENDPOINTS": endpoint, "ETCDCTL_COMMAND_TIMEOUT": "1s"}
        return subprocess.run(["sh", "-c", command], env=variables, check=False).returncode == 0

    with pykvd.serve() as server, server.client() as client:
        client.auth.add_user("root", "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        endpoint = server.endpoint
        assert healthy(endpoint)
    assert not healthy(endpoint)
