"""etcd's own tool for its snapshots."""

import subprocess
from pathlib import Path

from tests.harness import Server


def etcdctl(*words: str | Path) -> bytes:
    """Run Debian's etcdctl, which still has the commands of etcdutl."""
    command = ["/usr/bin/etcdctl", *words]
    return subprocess.run(command, check=True, env={"ETCDCTL_API": "3"}, capture_output=True).stdout


def restore_etcd(file: Path, server: Server) -> None:
    etcdctl("snapshot", "restore", file, "--data-dir", server.data)
