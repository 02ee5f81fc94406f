"""Install the oldest packages that pyproject.toml allows and try the product with them."""

from __future__ import annotations

import re
import subprocess
import tempfile
import tomllib
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
#: What depends most on the version of a package: the store on lmdb's, tokens on PyJWT's.
TESTS = (
    "tests/unit/store/auth/test_jwt.py",
    "tests/unit/store/mvcc",
    "tests/unit/store/datadir",
    "tests/integration/store/test_shortages.py",
)
TEST_TOOLS = {"hypothesis", "psutil", "pytest", "pytest-asyncio", "pytest-timeout"}
SESSION = """
import json, subprocess, sys, urllib.request
import pykvd

with pykvd.serve() as server, pykvd.Client(server.endpoint) as client:
    with client.watch("k") as watch:
        client.put("k", "v")
        print(next(iter(watch)).value)
    with client.lease(60) as lease:
        client.put("leased", "v", lease=lease)
    client.auth.add_user("alice", "secret")
    tool = [sys.prefix + "/bin/pykvctl", "--endpoints", server.endpoint]
    subprocess.run([*tool, "get", "k"], check=True)
    subprocess.run([*tool, "endpoint", "status", "-w", "table"], check=True)
    subprocess.run([*tool, "member", "list", "-w", "json"], check=True)
    subprocess.run([*tool, "snapshot", "save", "snapshot.db"], check=True)
    assert dict(client.namespace("k/").mirror("")) == {}
    web = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    txn = {"success": [{"request_range": {"key": "aw=="}}]}
    url = f"http://{server.endpoint}"
    assert b"dg==" in web.open(f"{url}/v3/kv/txn", json.dumps(txn).encode()).read()
    assert json.load(web.open(f"{url}/openapi.json"))["paths"]
"""


def lowest(requirement: str) -> str:
    """Pin a requirement `name>=version[,...][; marker]` to its lower bound."""
    found = re.fullmatch(r"([\w.-]+)>=([\w.]+)(,[^;]*)?(;.*)?", requirement)
    if not found:
        raise SystemExit(f"{requirement!r} has no lower bound")
    return f"{found[1]}=={found[2]}{found[4] or ''}"


def _pinned(names: set[str]) -> list[str]:
    """The lines of constraints.txt for these packages."""
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    return [line for line in lines if line.partition("==")[0] in names]


def main() -> None:
    """Build the environment in a temporary directory; run a short session and TESTS in it."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    pins = [lowest(requirement) for requirement in project["dependencies"]]
    with tempfile.TemporaryDirectory() as home:
        venv.create(home, with_pip=True)
        python = f"{home}/bin/python"
        install = [python, "-m", "pip", "install", "--quiet", "--only-binary=:all:"]
        subprocess.run([*install, str(ROOT), *pins], check=True)
        subprocess.run([python, "-W", "error", "-c", SESSION], check=True, cwd=home, timeout=120)
        subprocess.run([*install, *_pinned(TEST_TOOLS)], check=True)
        subprocess.run(
            [python, "-m", "pytest", "-q", "-m", "not long", *TESTS], check=True, cwd=ROOT
        )
    print("works with", *pins)


if __name__ == "__main__":
    main()
