"""Other projects' programs on a cluster of three, whose leader dies under them."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from tests.integration.cluster.cluster import Cluster


def needs(program: str, package: str) -> pytest.MarkDecorator:
    reason = f"no {program} on the PATH (conda-forge: {package})"
    return pytest.mark.skipif(not shutil.which(program), reason=reason)


@contextmanager
def program(home: Path, name: str, *arguments: str) -> Iterator[subprocess.Popen]:
    """A running program; the end of its log is shown if the test fails."""
    path = home / f"{name}.log"
    with path.open("wb") as log:
        process = subprocess.Popen([name, *arguments], stdout=log, stderr=log, cwd=home)
    try:
        yield process
        assert process.poll() is None, f"{name} has ended"
    except BaseException:
        print(f"--- {name}\n{path.read_text(errors='replace')[-3000:]}")
        raise
    finally:
        process.kill()
        process.wait()


def kill_leader(cluster: Cluster) -> None:
    cluster.leader().kill()
    cluster.leader()


def fetch(port: int, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Status and body of an answer from loopback; 0 if nothing answers."""
    link = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        link.request(method, path, body, {"Accept": "application/json"})
        answer = link.getresponse()
        return answer.status, answer.read()
    except (OSError, HTTPException):
        return 0, b""
    finally:
        link.close()
