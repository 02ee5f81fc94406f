"""etcd's own tool for its snapshots."""

import subprocess
from pathlib import Path

from tests.harness import Kind, Server


def etcdctl(*words: str | Path) -> bytes:
    """Run Debian's etcdctl, which still has the commands of etcdutl."""
    command = ["/usr/bin/etcdctl", *words]
    return subprocess.run(command, check=True, env={"ETCDCTL_API": "3"}, capture_output=True).stdout


def etcdutl(kind: Kind, *words: str | Path) -> bytes:
    """Run the etcdutl next to an etcd; 3.6 cannot start on what an older tool has restored."""
    program = Path(kind.command[0]).with_name("etcdutl")
    if not program.exists():
        return etcdctl(*words)
    return subprocess.run([program, *words], check=True, capture_output=True).stdout


def restore_etcd(file: Path, server: Server) -> None:
    etcdutl(server.kind, "snapshot", "restore", file, "--data-dir", server.data)
