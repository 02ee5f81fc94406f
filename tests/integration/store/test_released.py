"""The cluster that the released version left goes on where it was, at the addresses it had."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.tarballs import unpack

FOLDER = Path(__file__).parents[2] / "data" / "format_1"
ROOT = FOLDER.parents[2]
#: In a network of its own: the three members know each other by fixed addresses.
SCRIPT = """
import json, subprocess, sys, time
from pathlib import Path
sys.path.insert(0, sys.argv[1])
import make

home = Path(sys.argv[2])
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
members = [make.start(home, number) for number in (1, 2, 3)]
root = "root:secret"
while not make.healthy(root) and all(member.poll() is None for member in members):
    time.sleep(0.1)
make.control("put", "counter", "6", user=root)
told = {
    "history": [make.control("get", "counter", f"--rev={rev}", user=root) for rev in (4, 5)],
    "alice": make.control("get", "counter", "--print-value-only", user="alice:wonderland"),
    "last": make.control("get", "last", "--print-value-only", user=root),
    "users": make.control("user", "list", user=root).split(),
    "lease": make.control("lease", "list", user=root).split()[-1],
    "members": make.control("member", "list", user=root).count(", started, "),
    "hashes": len({each["HashKV"]["hash"] for each in json.loads(
        make.control("endpoint", "hashkv", "-w", "json", user=root))}),
}
for member in members:
    member.kill()
print(json.dumps(told))
"""


def may_unshare() -> bool:
    """Whether a network of its own can be made here."""
    if os.geteuid() != 0 or shutil.which("unshare") is None or shutil.which("ip") is None:
        return False
    return subprocess.run(["unshare", "--net", "true"], check=False).returncode == 0


@pytest.mark.long
@pytest.mark.skipif(not may_unshare(), reason="needs root and network namespaces")
def test_a_cluster_left_by_a_released_version_restarts_with_all_its_data(tmp_path: Path) -> None:
    unpack(FOLDER / "members.tar.xz", tmp_path)
    command = ["unshare", "--net", "--pid", "--fork", "--kill-child", sys.executable, "-c", SCRIPT]
    child = subprocess.run(
        [*command, str(FOLDER), str(tmp_path)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
        timeout=100,
    )
    assert child.returncode == 0, child.stderr[-2000:]
    told = json.loads(child.stdout)
    lease = json.loads((FOLDER / "expected.json").read_text())["lease"]
    assert told == {
        "history": ["counter\n2\n", "counter\n3\n"],
        "alice": "6\n",
        "last": "words\n",
        "users": ["alice", "bob", "root"],
        "lease": lease,
        "members": 3,
        "hashes": 1,
    }
