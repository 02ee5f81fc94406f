"""Plays what a document has its readers type, on machines that are folders and ports.

Each line of a script is one thing:

    % TITLE              a new scene: all servers end, all data are gone
    @ NAME ADDRESS       what follows is typed on this machine
    $ COMMAND            as the document has it
    & COMMAND            a server, which keeps running
    + COMMAND            sets up the state that the document assumes; not part of it
    > PATTERN            what the command above must print, in standard output or error;
                         without one it must succeed
    = NAME ...           wait until the servers of these machines are healthy
    ! COMMAND | REASON   is not run, and why
    # REMARK

Changed are addresses (each `host:port` of the document is a port of 127.0.0.1) and names of
programs: `etcd` is pykvd, `etcdctl` the etcdctl of etcd 3.4 as long as it speaks v2, and pykvctl
with ETCDCTL_API=3. A backslash at the end of a line goes on with the next. TOKEN is the last URL
of a token that was printed, MEMBER_ID the last id of a member, ID(NAME) that of one by name.
"""

import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.harness.certificates import CertificateAuthority
from tests.harness.ports import free_port
from tests.harness.wait import wait_until

_ADDRESS = re.compile(r"\b(localhost|\d+\.\d+\.\d+\.\d+|[\w.-]+\.example):(\d+)\b")
_HERE = frozenset({"localhost", "127.0.0.1", "0.0.0.0"})
_PROGRAM = re.compile(r"(?<![\w/.-])(?:\./|/usr/local/)?bin/(?=etcd)")
TIMEOUT = 60.0


@dataclass
class Machine:
    """One computer of a document."""

    name: str
    address: str
    home: Path
    environ: dict[str, str]
    server: "subprocess.Popen[bytes] | None" = None


@dataclass
class Step:
    """One command of a document."""

    kind: str
    text: str
    expected: list[str] = field(default_factory=list)


def read_script(path: Path) -> list[Step]:
    """The steps of a file."""
    steps: list[Step] = []
    for line in path.read_text().replace("\\\n", "").splitlines():
        kind, text = line[:1], line[2:]
        if kind == ">":
            steps[-1].expected.append(text)
        elif kind and kind != "#":
            steps.append(Step(kind, text))
    return steps


class Stage:
    """The machines of a document; `home` is a folder for them."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.machines: dict[str, Machine] = {}
        self.at: Machine
        self._ports: dict[tuple[str, str], int] = {}
        self._token = self._member = ""
        #: The last known id of each member, by name.
        self._ids: dict[str, str] = {}
        self._ssl = home / "ssl"
        self._ssl.mkdir()
        self._scene = 0
        self._programs = home / "programs"
        self._programs.mkdir()
        # Files with these names, for `ps -C etcd` finds programs by them.
        self._program("etcd", "from pykvd.cli import main")
        self._program("pykvctl", "from pykvctl.cli import main")
        choice = 'if [ "$ETCDCTL_API" = 3 ]; then exec pykvctl "$@"; fi\n'
        script = self._programs / "etcdctl"
        script.write_text(f'#!/bin/sh\n{choice}exec /usr/bin/etcdctl "$@"\n')
        script.chmod(0o755)

        pair = CertificateAuthority(self._ssl).issue("etcd")
        (self._ssl / "etcd.pem").write_bytes(pair.cert.read_bytes())
        (self._ssl / "etcd-key.pem").write_bytes(pair.key.read_bytes())

    def _program(self, name: str, load: str) -> None:
        path = self._programs / name
        path.write_text(f"#!{sys.executable}\nimport sys\n{load}\nsys.exit(main())\n")
        path.chmod(0o755)

    def play(self, step: Step) -> None:
        """Do one step; AssertionError when it does something else than the document says."""
        match step.kind:
            case "%":
                self.clear()
            case "@":
                self._go_to(*step.text.split())
            case "=":
                for name in step.text.split():
                    self._wait_for(self.machines[name])
            case "&":
                self._serve(step)
            case "$" | "+":
                self._type(step)

    def clear(self) -> None:
        """End all servers and begin anew."""
        for machine in self.machines.values():
            self._end(machine, signal.SIGKILL)
        self.machines.clear()
        self._ports.clear()
        self._scene += 1

    def _go_to(self, name: str, address: str = "127.0.0.1") -> None:
        if name not in self.machines:
            home = self.home / f"{self._scene}-{name}"
            home.mkdir()
            environ = os.environ | {
                "PATH": f"{self._programs}:{os.environ['PATH']}",
                "PYTHONPATH": os.pathsep.join(sys.path),
                "HOME": str(home),
                "ETCD_ENABLE_V2": "true",
                "ETCDCTL_API": "2",
            }
            self.machines[name] = Machine(name, address, home, environ)
        self.at = self.machines[name]

    def port(self, host: str, port: str) -> int:
        """The port of 127.0.0.1 that stands for an address of the document."""
        place = self.at.address if host in _HERE else host, port
        if place not in self._ports:
            self._ports[place] = free_port()
        return self._ports[place]

    def adapt(self, text: str) -> str:
        """A command with this run's addresses."""
        text = _PROGRAM.sub("", text.replace("MEMBER_ID", self._member))
        text = text.replace("${HostIP}", self.at.address)
        text = re.sub("/etc/(kubernetes|etcd)/ssl", str(self._ssl), text)
        text = re.sub(
            r"ID\\?\(([\w-]+)\\?\)", lambda found: self._ids.get(found[1], "unknown"), text
        )
        text = text.replace("=:2379", "=localhost:2379")
        text = _ADDRESS.sub(lambda found: f"127.0.0.1:{self.port(found[1], found[2])}", text)
        return re.sub(r"\bTOKEN\b", self._token, text)

    def _environ(self, command: str = "") -> dict[str, str]:
        """The machine's variables; one in the place of a default that is typed is left out."""
        if "--endpoints" in command:
            return self.at.environ
        url = f"http://127.0.0.1:{self.port('localhost', '2379')}"
        return {"ETCDCTL_ENDPOINTS": url} | self.at.environ

    def _serve(self, step: Step) -> None:
        machine = self.at
        self._end(machine, signal.SIGTERM)
        with (machine.home / "log").open("wb") as log:
            machine.server = subprocess.Popen(
                ["bash", "-c", f"exec {self.adapt(step.text)}"],
                cwd=machine.home,
                env=self._environ(),
                stdout=log,
                stderr=log,
            )
        for pattern in step.expected:
            wait_until(lambda pattern=pattern: self._logged(pattern), f"{pattern}", TIMEOUT)

    def _logged(self, pattern: str) -> bool:
        text = (self.at.home / "log").read_text(errors="replace")
        return re.search(self.adapt(pattern), text) is not None

    def _type(self, step: Step) -> None:
        text = step.text
        if found := re.fullmatch(r"export (\w+)=(\S+)", text):
            self.at.environ[found[1]] = found[2]
            return
        if re.fullmatch(r"kill \d+|systemctl stop etcd|ctrl-c", text):
            self._end(self.at, signal.SIGINT if text == "ctrl-c" else signal.SIGTERM)
            return
        status, output = self._run(text)
        self._learn(output)
        assert step.expected or status == 0, f"{text}\n{output}"
        deadline = time.monotonic() + TIMEOUT
        while missing := [each for each in step.expected if not self._shown(each, output)]:
            # What only reads is typed again: elections take their time, as for the reader. So is a
            # change of members that was refused because they have only just met.
            patient = re.search(r"member list|cluster-health|\bls\b|\bget\b|status|curl \S+$", text)
            refused = re.search(r"unhealthy cluster|has no leader", output)
            done = not (patient or refused) or time.monotonic() > deadline
            assert not done, f"{text}\n{output}\nwithout {missing}"
            _, output = self._run(text)
            self._learn(output)

    def _learn(self, output: str) -> None:
        """Remember what later steps need."""
        for url in re.findall(r"http://\S+/[0-9a-f]{32}", output):
            self._token = url
        for found in re.findall(r"\b(?:ID|Member) +([0-9a-f]{12,16})\b", output):
            self._member = found
        known = r"^([0-9a-f]{8,16})(?:, \w+, |: name=)([\w-]+)"
        for number, name in re.findall(known, output, re.MULTILINE):
            self._ids[name] = number

    def _shown(self, pattern: str, output: str) -> bool:
        return re.search(self.adapt(pattern), output, re.MULTILINE) is not None

    def _run(self, text: str) -> tuple[int, str]:
        done = subprocess.run(
            ["bash", "-c", self.adapt(text)],
            check=False,
            cwd=self.at.home,
            env=self._environ(text),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT,
        )
        return done.returncode, done.stdout

    def _wait_for(self, machine: Machine) -> None:
        self.at = machine
        url = f"http://127.0.0.1:{self.port('localhost', '2379')}/health"

        def healthy() -> bool:
            try:
                with urllib.request.urlopen(url, timeout=5) as answer:
                    return bool(answer.status == 200)
            except OSError:
                return False

        wait_until(healthy, f"{machine.name} to be healthy", TIMEOUT, 0.1)

    def _end(self, machine: Machine, number: signal.Signals) -> None:
        if machine.server:
            machine.server.send_signal(number)
            machine.server.wait(TIMEOUT)
            machine.server = None


def commands(steps: list[Step]) -> Iterator[Step]:
    """The steps that a reader types."""
    return (step for step in steps if step.kind in "$&!")
