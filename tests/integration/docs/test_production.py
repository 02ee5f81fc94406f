"""docs/production.md, followed step by step. Only addresses and paths are replaced."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

import pykvd.backup
from pykvd.client import TLS, Client, errors
from tests.harness.ports import free_port
from tests.harness.wait import wait_until
from tests.integration.docs.samples import ROOT, samples

NAMES = ("n1", "n2", "n3")
GUIDE = samples(ROOT / "docs" / "production.md")


class Site:
    """The guide's three machines and the operator's, all in one directory and on loopback."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.ports = {(n, port): free_port() for n in NAMES for port in ("2379", "2380", "2381")}
        self.environment = {k: v for k, v in os.environ.items() if not k.startswith("ETCD")}
        self.environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.environment["no_proxy"] = "127.0.0.1"

    def localize(self, text: str, member: str = "") -> str:
        text = text.replace("0.0.0.0:", f"{member}.example.com:")
        text = re.sub(
            r"(n\d)\.example\.com:(\d+)", lambda m: f"127.0.0.1:{self.ports[m[1], m[2]]}", text
        )
        text = text.replace("DNS:$name.example.com", "IP:127.0.0.1")
        text = re.sub(r"/(etc|var/lib)/pykvd", str(self.home / member), text)
        text = text.replace("/mnt/backups/pykvd", str(self.home / "archive"))
        assert "example.com" not in text
        return text

    def run(self, script: str) -> str:
        """Run a block in the operator's shell, which keeps what the block exports."""
        done = subprocess.run(
            ["bash", "-eu", "-c", self.localize(script) + "env -0 > exported"],
            cwd=self.home,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, (script, done.stdout, done.stderr)
        exported = (self.home / "exported").read_text().split("\0")[:-1]
        self.environment = dict(each.split("=", 1) for each in exported)
        return done.stdout

    @contextmanager
    def member(self, name: str) -> Iterator[subprocess.Popen]:
        """Start a member as the systemd unit does: no flags, the settings as variables."""
        (settings,) = (each.text for each in GUIDE if each.language == "ini")
        own, shared = settings.split("\n\n", 1)
        lines = self.localize(f"{own.replace('n1', name)}\n{shared}", name).split()
        environment = self.environment | dict(line.split("=", 1) for line in lines)
        with subprocess.Popen(["pykvd"], cwd=self.home, env=environment) as process:
            try:
                yield process
            finally:
                process.kill()

    def is_ready(self, name: str) -> bool:
        http = HTTPConnection("127.0.0.1", self.ports[name, "2381"])
        with closing(http), suppress(OSError):
            http.request("GET", "/readyz")
            return http.getresponse().status == 200
        return False

    def client(self, user: str | None = None) -> Client:
        return Client(
            [f"https://127.0.0.1:{self.ports[name, '2379']}" for name in NAMES],
            tls=TLS(ca=str(self.home / "ca.crt")),
            user=user,
            password=user and (self.home / f"{user}.password").read_text().strip(),
            timeout=60,
        )


def is_archived(home: Path, revision: int) -> bool:
    with suppress(pykvd.backup.ArchiveError):
        return any(each.last >= revision for each in pykvd.backup.list(str(home / "archive")))
    return False


@pytest.mark.long
def test_the_guide_leads_to_a_protected_cluster_with_backups(tmp_path: Path) -> None:
    certificates, status, users, login, backups, monitoring = (
        each.text for each in GUIDE if each.language == "sh"
    )
    site = Site(tmp_path)
    site.run(certificates)
    with ExitStack() as stack:
        for name in NAMES:
            stack.enter_context(site.member(name))
        wait_until(lambda: all(map(site.is_ready, NAMES)), "the cluster", pause=0.2)
        assert site.run(status).count("https://127.0.0.1") == len(NAMES)

        site.run(users)
        site.run(login)
        guest = stack.enter_context(site.client())
        app = stack.enter_context(site.client("app"))
        greeting = app.get("app/greeting")
        assert greeting.value == b"hello"
        with pytest.raises(errors.PermissionDenied):
            app.put("other", "x")
        with pytest.raises(errors.UserEmpty):
            guest.get("app/greeting")

        wait_until(lambda: is_archived(tmp_path, greeting.mod_revision), "the backup", pause=0.5)
        site.run(backups)
        assert "3 of 3 members are up" in site.run(monitoring)

    with pykvd.serve(data_dir=tmp_path / "rehearsal.etcd") as restored:
        password = (tmp_path / "app.password").read_text().strip()
        with Client(restored.endpoint, user="app", password=password, timeout=60) as client:
            assert client.get_text("app/greeting") == "hello"
