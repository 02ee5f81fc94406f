"""Debian hosts under systemd-nspawn, with their own systemd, sshd and sudo, and a laptop.

run.sh provides the root, the control groups, and namespaces from which nothing routes out.
"""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.wait import wait_until

NAMES = N1, N2, N3, N4 = tuple(f"n{number}.example.com" for number in (1, 2, 3, 4))
ADDRESSES = {name: f"192.0.2.{number}" for number, name in enumerate((*NAMES, "laptop"), 1)}
BRIDGE = "192.0.2.254"
PATIENCE = 180
FSTAB = "/srv/share /mnt/backups none bind,nofail 0 0\n"


def call(*words: object) -> None:
    subprocess.run([*map(str, words)], check=True)


class Site:
    """The machines of one test."""

    def __init__(self, home: Path, nspawn_flags: Sequence[str]) -> None:
        self.share = home / "share"
        self.share.mkdir()
        self._home = home
        self._nspawn_flags = nspawn_flags
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._roots: dict[str, Path] = {}

    def path(self, name: str, path: str = "home/op") -> Path:
        """Where a file of a machine is, seen from here."""
        return self._roots[name] / path

    def add(self, *names: str) -> None:
        """Boot new machines, in place of those that had these names."""
        for name in names:
            self.destroy(name)
            disk = Path(tempfile.mkdtemp(dir=self._home))
            for folder in ("root", "upper", "work"):
                (disk / folder).mkdir()
            layers = f"lowerdir={self._home.parent}/root,upperdir={disk}/upper,workdir={disk}/work"
            call("mount", "-t", "overlay", "overlay", "-o", layers, disk / "root")
            self._roots[name] = disk / "root"
            # As Debian's installer writes it: a host's own name is not its address.
            known = ADDRESSES | {name: "127.0.1.1", "localhost": "127.0.0.1"}
            network = f"[Match]\nName=host0\n[Network]\nAddress={ADDRESSES[name]}/24\n"
            for file, text in {
                "hostname": name,
                "hosts": "".join(f"{address} {each}\n" for each, address in known.items()),
                "resolv.conf": "",
                "fstab": FSTAB,
                "systemd/network/10-host0.network": f"{network}LinkLocalAddressing=no\n",
            }.items():
                self.path(name, f"etc/{file}").write_text(text)
        self.boot(*names)

    def boot(self, *names: str) -> None:
        for name in names:
            groups = [tempfile.mkdtemp(dir=x) for x in os.environ["PYKVD_TEST_GROUPS"].split()]
            enter = "".join(f"chmod 755 {x}; echo $$ >{x}/cgroup.procs; " for x in groups)
            self._running[name] = subprocess.Popen(
                [
                    *("sh", "-ec", f'{enter}exec "$@"', "-", "systemd-nspawn", "--boot", "--quiet"),
                    *("--directory", self._roots[name], "--machine", name.partition(".")[0]),
                    *("--register=no", "--keep-unit", "--network-bridge=br0", "--resolv-conf=off"),
                    *(
                        "--link-journal=no",
                        "--console=read-only",
                        f"--bind={self.share}:/srv/share",
                    ),
                    *self._nspawn_flags,
                ],
                env=os.environ | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
            )
        wait_until(lambda: all(map(self._has_sshd, names)), f"sshd on {names}", PATIENCE, 0.5)

    def _has_sshd(self, name: str) -> bool:
        assert self._running[name].poll() is None, f"{name} did not boot"
        probe = ["timeout", "2", "bash", "-c", f"read </dev/tcp/{ADDRESSES[name]}/22"]
        return subprocess.run(probe, capture_output=True, check=False).returncode == 0

    def _systemd(self, name: str) -> int:
        nspawn = self._running[name].pid
        return int(subprocess.check_output(["pgrep", "--parent", str(nspawn)]))

    def power_off(self, *names: str) -> None:
        for name in self._running.keys() & set(names):
            if self._running[name].poll() is None:
                os.kill(self._systemd(name), signal.SIGKILL)
            self._running.pop(name).wait(PATIENCE)

    def destroy(self, name: str) -> None:
        self.power_off(name)
        if name in self._roots:
            call("umount", self._roots.pop(name))

    def _command(self, script: str, on: str) -> list[str]:
        enter = f"nsenter --target {self._systemd(on)} -m -u -i -n -p -r -w"
        user = "setpriv --reuid op --regid op --init-groups env -i -C /home/op HOME=/home/op"
        prelude = "[ ! -e pykvd-cluster/admin/env ] || . pykvd-cluster/admin/env\n"
        shell = "PATH=/home/op/venv/bin:/usr/local/bin:/usr/bin bash -eu -o pipefail -c"
        return [*f"{enter} {user} {shell}".split(), prelude + script]

    def run(self, script: str, on: str = "laptop", status: int | None = 0) -> str:
        """Run a script as the operator, and check its status; returns all that it has printed."""
        started = time.monotonic()
        done = subprocess.run(
            self._command(script, on),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(f"--- {on} ({time.monotonic() - started:.0f} s)$ {script.strip()}\n{done.stdout}")
        assert status in {None, done.returncode}, (script, done.stdout)
        return done.stdout

    def interrupt(self, script: str, at: str) -> None:
        """Kill a script on the laptop, and its ssh, when it prints `at`."""
        command = self._command(script, "laptop")
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, process_group=0) as job:
            assert any(at in line for line in job.stdout), f"{script} never printed {at}"
            os.killpg(job.pid, signal.SIGKILL)

    def wait_for(self, script: str, expected: str, on: str = "laptop") -> None:
        wait_until(lambda: expected in self.run(script, on, None), expected, PATIENCE, 2)

    def check_logs(self) -> None:
        for name in self._running.keys() - {"laptop"}:
            self.run("sudo journalctl -u pykvd -o cat -n 15", name)
            self.run("! sudo journalctl -u pykvd -o cat | grep -A 20 Traceback", name)


@contextmanager
def new_site(*nspawn_flags: str) -> Iterator[Site]:
    with ExitStack() as stack:
        home = stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ["PYKVD_TEST_HOSTS"]))
        # In memory, so that nothing stays after a kill.
        call("mount", "-t", "tmpfs", "tmpfs", home)
        stack.callback(call, "umount", "--lazy", home)
        call("ip", "link", "add", "br0", "address", "02:00:00:00:00:fe", "up", "type", "bridge")
        stack.callback(call, "ip", "link", "delete", "br0")
        call("ip", "address", "add", f"{BRIDGE}/24", "dev", "br0")
        site = Site(Path(home), nspawn_flags)
        for name in ADDRESSES:
            stack.callback(site.destroy, name)
        yield site
        site.check_logs()
