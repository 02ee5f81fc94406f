"""Debian hosts and an operator's laptop, on which the manual's commands run as they are written.

Each has namespaces of its own, with its own /etc, /opt, /home and /var/lib; the real file system is
read-only there. Commands run as an ordinary user. ssh, sudo and systemctl are stand-ins: for the
first two the user may change namespace and user, but is bound by the modes of files. Needs root.
"""

import contextlib
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.harness import stray
from tests.integration.deploy.machines import ROOT, Lan

USER = 1000
TIMEOUT = 180
_CAPABILITIES = "+sys_admin,+sys_chroot,+sys_ptrace,+setuid,+setgid"
_AS_USER = (
    f"setpriv --reuid {USER} --regid {USER} --clear-groups "
    f"--inh-caps {_CAPABILITIES} --ambient-caps {_CAPABILITIES}"
)
_PATH = "/opt/stand-ins:/usr/sbin:/usr/bin:/sbin:/bin"
_LOGIN = f"env -i HOME=/home/ada PATH={_PATH}"
_NO_OPTIONS = 'while [ "${1#-}" != "$1" ]; do shift; done\n'
_ETC = {
    "passwd": f"root:x:0:0::/root:/bin/sh\nada:x:{USER}:{USER}::/home/ada:/bin/sh\n",
    "group": f"root:x:0:\nada:x:{USER}:\n",
    "login.defs": "USERGROUPS_ENAB yes\n",
    "ssl/openssl.cnf": "",
    "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
    "pam.d/runuser": "auth sufficient pam_rootok.so\nsession required pam_permit.so\n",
}
#: The laptop's pykvctl allows for a busy machine. `auth init` must wait for the cluster by itself.
_PATIENT = """
case "$*" in
"auth init") export ETCDCTL_COMMAND_TIMEOUT=60s ;;
*) set -- --command-timeout=60s "$@" ;;
esac
exec /opt/pykvd/bin/pykvctl "$@"
"""
#: As Debian's installer writes it: a host's own name is not its address.
_HOSTS = """\
127.0.0.1\tlocalhost
127.0.1.1\t{name}\t{short}

::1     localhost ip6-localhost ip6-loopback
ff02::1 ip6-allnodes
ff02::2 ip6-allrouters
"""


class Hosts:
    """The machines of one test, by name."""

    def __init__(self, lan: Lan, stack: contextlib.ExitStack) -> None:
        self.backups = lan.home / "backups"
        self.addresses: dict[str, str] = {}
        self._lan = lan
        self._stack = stack
        self._roots: dict[str, Path] = {}
        self._entries: dict[str, str] = {}
        self._exported = ""
        lan.home.chmod(0o755)
        self.backups.mkdir()
        self._doors = lan.home / "doors"
        self._doors.mkdir()
        self.add("laptop")

    def path(self, name: str, path: str = "home/ada") -> Path:
        """Where a file of a machine is, seen from here."""
        return self._roots[name] / path

    def add(self, name: str) -> None:
        """Start a machine that has pykvd in /opt/pykvd, and nothing else of it."""
        machine = self._lan.machine(name)
        self._lan.names.addresses[f"{name}."] = [machine.address]
        self.addresses[name] = machine.address
        root = self._roots[name] = self._lan.home / name
        self._furnish(root, name)
        # A process can enter only namespaces of processes below its own: the laptop gets none.
        own = () if name == "laptop" else ("--pid", "--fork", "--kill-child", "--mount-proc")
        command = ["ip", "netns", "exec", machine.namespace, "unshare", "--mount", "--uts", *own]
        holder = self._stack.enter_context(
            subprocess.Popen(
                [*command, "bash", "-ec", self._boot(root, name)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
        )
        assert holder.stdout.readline() == b"up\n"
        enter = f"nsenter --target {holder.pid} --mount --net --uts"
        if own:
            enter += f" --pid=/proc/{holder.pid}/ns/pid_for_children"
        self._entries[name] = enter
        door = f'exec {enter} {_LOGIN} sh -c \'cd && eval "$0"\' "$*"'
        _script(self._doors / name, door)

    def _furnish(self, root: Path, name: str) -> None:
        etc = _ETC | {
            "hosts": _HOSTS.format(name=name, short=name.partition(".")[0]),
            "resolv.conf": f"nameserver 198.18.{self._lan.number}.254\n",
        }
        for file, text in etc.items():
            (root / "etc" / file).parent.mkdir(parents=True, exist_ok=True)
            (root / "etc" / file).write_text(text)
        for folder in (
            "home/ada",
            "var/lib",
            "var/tmp",
            "run",
            "tmp",
            "mnt/backups",
            "opt/pykvd/bin",
        ):
            (root / folder).mkdir(parents=True)
        os.chown(root / "home/ada", USER, USER)
        (root / "tmp").chmod(0o1777)
        for program in ("pykvd", "pykvctl"):
            (root / "opt/pykvd/bin" / program).symlink_to(Path(sys.executable).with_name(program))
        _script(root / "opt/pykvd/bin/python", f'exec {sys.executable} "$@"')
        stand_ins = root / "opt/stand-ins"
        stand_ins.mkdir()
        systemctl = Path(__file__).with_name("systemctl.py")
        _script(stand_ins / "systemctl", f'exec {sys.executable} -IS {systemctl} "$@"')
        _script(
            stand_ins / "sudo", f'{_NO_OPTIONS}exec setpriv --reuid 0 --regid 0 --clear-groups "$@"'
        )
        if name == "laptop":
            _script(stand_ins / "pykvctl", _PATIENT)
        ssh = f'{_NO_OPTIONS}host=$1\nshift\nexec {self._doors}/"$host" "$@"'
        _script(stand_ins / "ssh", ssh)

    def _boot(self, root: Path, name: str) -> str:
        """The first process of a machine; it ends with its input, and all others with it."""
        # Python and the checkout may lie below a folder that is replaced, or is closed to others.
        needed = sorted({Path(each).resolve() for each in (sys.base_prefix, sys.prefix, ROOT)})
        closed = {
            each.parts[1]
            for each in needed
            if any(not parent.stat().st_mode & 0o001 for parent in each.parents)
        }
        own = {"etc", "home", "var/lib", "var/tmp", "run", "tmp", "mnt", "opt", *closed}
        binds = [(self.backups, root / "mnt/backups")]
        binds += [(each, root / each.relative_to("/")) for each in needed]
        lines = [f"hostname {name}", "mount -n -o remount,ro,bind /"]
        for source, target in binds:
            target.mkdir(parents=True, exist_ok=True)
            mode = "rw" if source == self.backups else "ro"
            lines.append(
                shlex.join(["mount", "-n", "--bind", "-o", mode, str(source), str(target)])
            )
        lines += [f"mount -n --rbind {root / each} /{each}" for each in sorted(own)]
        return "\n".join([*lines, "echo up", "read -r || true"])

    def command(self, script: str, on: str = "laptop") -> list[str]:
        """The command that runs a script in the user's home."""
        enter = f"{self._entries[on]} {_AS_USER} {_LOGIN}".split()
        return [*enter, "bash", "-eu", "-o", "pipefail", "-c", f"cd\n{script}"]

    def attempt(self, script: str, on: str = "laptop") -> subprocess.CompletedProcess[str]:
        """Run a script, on the laptop with the variables that `run` has exported."""
        return subprocess.run(
            self.command((self._exported if on == "laptop" else "") + script, on),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )

    def run(self, script: str, on: str = "laptop") -> str:
        """Run a script that must succeed; returns what it has printed."""
        done = self.attempt(f"{script}\nexport -p > .exported", on)
        print(f"--- {on}$ {script}{done.stdout}{done.stderr}")
        assert done.returncode == 0, (script, done.stdout, done.stderr)
        if on == "laptop":
            self._exported = (self.path(on) / ".exported").read_text()
        return done.stdout

    def check_logs(self) -> None:
        """Note what no server may write, and show the logs where the test has failed."""
        for name, root in self._roots.items():
            if (log := root / "run/pykvd.log").exists():
                stray.check_output(log.read_text())
                print(f"--- {name}\n{log.read_text()[-6000:]}")


def _script(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@contextlib.contextmanager
def hosts_on(lan: Lan) -> Iterator[Hosts]:
    """A laptop, to which hosts can be added; all their processes are gone at the end."""
    with contextlib.ExitStack() as stack:
        stack.callback(os.umask, os.umask(0o022))
        hosts = Hosts(lan, stack)
        stack.callback(hosts.check_logs)
        yield hosts
