"""A real S3 server on a loopback port."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.ports import free_port

WEED = shutil.which("weed")


@contextmanager
def seaweedfs(tmp_path: Path, user: dict[str, object]) -> Iterator[int]:
    """Start a server with one user, all on loopback; yields the port of S3."""
    parts = ("master", "volume", "filer", "s3")
    ports = {f"{part}.port{kind}": free_port() for part in parts for kind in ("", ".grpc")}
    (tmp_path / "s3.json").write_text(json.dumps({"identities": [user]}))
    command = [
        *(WEED, "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1"),
        *("-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-s3.port.iceberg=0"),
        *(f"-dir={tmp_path}", f"-s3.config={tmp_path / 's3.json'}"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    with (tmp_path / "log").open("w") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log, cwd=tmp_path)
    try:
        yield ports["s3.port"]
    finally:
        server.kill()
        server.wait()
        for port in ports.values():
            for left in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                left.unlink()
