"""Runs the steps of `files/steps.sh` on a host, as root, by ssh and sudo."""

import os
import re
import shlex
import subprocess
import tarfile
import tempfile
from base64 import b64decode
from collections.abc import Callable, Mapping
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from typing import IO, NamedTuple

from pykvctl.errors import CommandError
from pykvctl.provisioning import history, settings
from pykvctl.provisioning.disk import packaged
from pykvctl.provisioning.hosts import SSH_USER
from pykvctl.provisioning.settings import Settings

Files = Mapping[str, bytes | Path]

_SSH = ("ssh", "-T", "-oConnectTimeout=10", "-oServerAliveInterval=10")
#: ssh options that let all commands for a host share one connection. The connection closes by
#: itself after five idle minutes, so that it does not stay open if pykvctl is killed.
_SHARING = ("-oControlMaster=auto", "-oControlPersist=300")
_SSH_FAILED = 255
#: The shell command that unpacks the files sent to a host, and runs the script steps.sh among them.
#: Once all files have arrived, the script runs to its end even if the ssh connection breaks.
_UNPACK = (
    'work=$(mktemp -d -p /var/tmp) && cd "$work" || exit; trap "" HUP PIPE; '
    'tar -xmof - && flock -o /run/pykvd-steps.lock sh steps.sh "$@"; '
    'status=$?; rm -rf "$work"; exit $status'
)
#: The line that precedes the output of steps.sh on a host, so that this output can be told from
#: what the host's login scripts print.
_OUTPUT_BEGINS = "== pykvd\n"


class HostError(CommandError):
    """A host cannot be reached over ssh, or a command has failed there."""


class HostState(NamedTuple):
    """The state of a host as read over ssh: its service, release, settings and files."""

    service: str
    """The unit's SubState: running, start, auto-restart, dead and others."""
    release: str
    """The name of the directory that /opt/pykvd leads to; empty without pykvd."""
    present: Settings
    installed: Settings
    """The settings that were last deployed to the host; 0.4.0 did not record them."""
    needs_restart: bool
    files: Mapping[str, bytes]
    """The contents of the host's files, by their names below /etc/pykvd."""
    trial: str | None
    """The kinds of alarms before the host's last change; None once that change is final."""

    @property
    def version(self) -> str:
        """The host's pykvd version; known only if `Remote.inspect` got "version" first."""
        return self.files.get("version", b"").decode(errors="replace").strip()

    @property
    def history(self) -> list[history.FolderState]:
        """The folder's history as it was when this host was last updated."""
        return history.parse(self.files.get("history", b""), "a host's /etc/pykvd/history")


class Remote:
    """Runs the subcommands of the script steps.sh on the hosts, as root, through ssh and sudo.

    `ask` prompts for sudo's password; `warn` gets each warning of a step once.
    """

    def __init__(self, ask: Callable[[str], str], warn: Callable[[str], None]) -> None:
        self._ask = ask
        self._warn = warn
        self._warned: set[tuple[str, str]] = set()
        #: The password line that sudo reads on each host; empty if sudo asks for no password there.
        self._passwords: dict[str, bytes] = {}
        self._commands: dict[str, list[str]] = {}
        # The directory for ssh's control sockets is in /tmp, because TMPDIR may be too long for the
        # path of a socket.
        self._sockets = tempfile.TemporaryDirectory(prefix="pykvctl-", dir="/tmp")

    def close(self) -> None:
        """Close the shared ssh connections to the hosts."""
        with self._sockets as sockets:
            for number, host in enumerate(self._commands):
                if (socket := Path(sockets, str(number))).exists():
                    _ask_ssh(f"-oControlPath={socket}", "-Oexit", host)

    def inspect(self, host: str, *more: str) -> HostState:
        """Read a host's state, and the `more` files of its /etc/pykvd. Raises CommandError."""
        pairs = (line.partition(" ") for line in self.run(host, {}, "inspect", *more).splitlines())
        found = {name: b64decode(value) for name, _, value in pairs}
        installed = {Path(name).name: found[name] for name in found if "/" in name}
        return HostState(
            found["service"].decode().strip(),
            found.get("release", b"").decode().strip(),
            settings.of_files(found, f"{host}:/etc/pykvd") if "pykvd.conf" in found else {},
            settings.of_files(installed, f"{host}:/etc/pykvd/installed"),
            "needs-restart" in found,
            found,
            found["trial"].decode() if "trial" in found else None,
        )

    def run(self, host: str, files: Files, *step: str) -> str:
        """Send `files` to a host, run a subcommand of steps.sh there, and return its output.

        Raises HostError.
        """
        if host not in self._passwords:
            self._passwords[host] = self._find_password(host)
        # Put the script steps.sh last in the tar archive for the host, so that after a broken
        # transfer the script is missing and cannot run with only half of its files.
        scripts = {name: packaged(name) for name in ("install.sh", "steps.sh")}
        words = ["sh", "-c", _UNPACK, "-", *step]
        status, output, errors = self._sudo(
            host, self._passwords[host], words, {**files, **scripts}
        )
        if status:
            errors = re.sub(r'(?m)^(Error: |{"level":"info".*\n)', "", errors)
            raise HostError(f"{host}: {errors or f'the step {step[0]} has failed'}")
        for line in errors.splitlines():
            if line.startswith("Warning: ") and (host, line) not in self._warned:
                self._warned.add((host, line))
                self._warn(f"{host}: {line.removeprefix('Warning: ')}")
        return output.partition(_OUTPUT_BEGINS)[2].strip()

    def _find_password(self, host: str) -> bytes:
        for known in sorted({b"", *self._passwords.values()}):
            if self._sudo(host, known, ["true"], {})[0] == 0:
                return known
        password = os.fsencode(self._ask(f"Password for sudo on {host}: ") + "\n")
        status, _, errors = self._sudo(host, password, ["true"], {})
        if status:
            raise HostError(f"{host}: {errors}")
        return password

    def _sudo(
        self, host: str, password: bytes, words: list[str], files: Files
    ) -> tuple[int, str, str]:
        """Status, output and errors of a command. Raises HostError if ssh fails."""
        options = ["-kS", "--prompt="] if password else ["-kn"]
        command = [*self._ssh(host), shlex.join(["sudo", *options, *words])]
        with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
            with (
                # If ssh exits before it has read its input, its exit status tells why.
                suppress(BrokenPipeError),
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=err) as ssh,
            ):
                assert ssh.stdin
                ssh.stdin.write(password)
                if files:
                    _pack(files, ssh.stdin)
            output = _read(out)
            errors = _read(err).strip()
        if ssh.returncode == _SSH_FAILED:
            hint = f" {SSH_USER}." if "Permission denied" in errors else ""
            raise HostError(f"{host}: {errors or 'the connection has ended'}{hint}")
        return ssh.returncode, output, errors

    def _ssh(self, host: str) -> list[str]:
        """Return a host's ssh command line, which reuses one connection for all commands.

        Separate logins might prompt the user each time, or be rate-limited.
        """
        if host not in self._commands:
            socket = f"-oControlPath={self._sockets.name}/{len(self._commands)}"
            own = _ask_ssh("-G", host)
            is_shared = b"\ncontrolpath " in own and b"\ncontrolpersist no" not in own
            self._commands[host] = [*_SSH, *(() if is_shared else (*_SHARING, socket)), host]
        return self._commands[host]


def _ask_ssh(*words: str) -> bytes:
    """Run ssh with options that open no new connection, and return its output."""
    return subprocess.run([*_SSH, *words], input=b"", capture_output=True, check=False).stdout


def _read(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")


def _pack(files: Files, pipe: IO[bytes]) -> None:
    with tarfile.open(fileobj=pipe, mode="w|") as archive:
        for name, content in files.items():
            with content.open("rb") if isinstance(content, Path) else BytesIO(content) as file:
                entry = tarfile.TarInfo(name)
                entry.size = file.seek(0, os.SEEK_END)
                file.seek(0)
                archive.addfile(entry, file)
