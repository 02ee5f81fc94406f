"""Where the drill takes place: servers of a service user, and an operator who is root.

Without root, all of it runs as the user of the tests.
"""

import asyncio
import io
import os
import shlex
import subprocess
import sys
import warnings
from contextlib import contextmanager
from dataclasses import dataclass, replace
from inspect import isawaitable

import pykvd
import pykvd.backup
from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams
from pykvd.client.errors import EtcdError
from tests.harness import PYKVD
from tests.integration.cluster.cluster import QUICK, Cluster, ending

IS_ROOT = os.geteuid() == 0
SERVICE_USER = 65534 if IS_ROOT else os.geteuid()
# The capability only lets that user read a checkout in a private folder.
_SETPRIV = (
    *("setpriv", f"--reuid={SERVICE_USER}", f"--regid={SERVICE_USER}", "--clear-groups"),
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"),
)
SERVICE_PYTHON = (*(_SETPRIV if IS_ROOT else ()), sys.executable)

QUOTA = 4 << 20
PATIENCE_S = 60


@dataclass(frozen=True)
class Said:
    """The end of a command or a call; `text` has its output, errors and warnings."""

    succeeded: bool
    text: str


class _Terminal(io.BytesIO):
    def isatty(self):
        return True


class Scene:
    """A store with its backup archive below `home`, which belongs to the service user."""

    def __init__(self, home):
        self.home = home
        self.archive = home / "archive"
        #: The values of the {names} in command lines; an accident may add some.
        self.words = {"home": home, "archive": self.archive}
        self.on_terminal = False
        #: Whether a command or a call has said that a delayed job is free at once.
        self.freed_a_job = False
        # The drill sets these: the operator's client, the application, and the rescue's next run.
        self.client = self.application = self.repeat = None
        _give_away(home)

    def type(self, line):
        """Run pykvctl, with the store's endpoints in its variable."""
        stream = _Terminal() if self.on_terminal else io.BytesIO()
        words = [f"--command-timeout={PATIENCE_S}s", *shlex.split(line.format_map(self.words))]
        environ = {"ETCDCTL_ENDPOINTS": self.words["endpoints"], "TERM": "dumb"}
        status = run(words, Streams(io.BytesIO(), stream, stream), environ)
        text = stream.getvalue().decode()
        self.freed_a_job |= "lose their delays" in text
        return Said(status == 0, text)

    def must(self, line):
        """The output of a command that has to succeed."""
        said = self.type(line)
        assert said.succeeded, f"{line}: {said.text}"
        return said.text

    def run(self, rescue, client=pykvd.Client):
        """Type a command line, or call `rescue(client, scene)` with a client of this class."""
        return self.type(rescue) if isinstance(rescue, str) else self._call(rescue, client)

    def _call(self, function, kind):
        async def call():
            client = kind(self.endpoints, timeout=PATIENCE_S)
            try:
                result = await _awaited(function(client, self))
                self.freed_a_job |= bool(getattr(result, "old_jobs", ()))
            finally:
                await _awaited(client.close())

        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", RuntimeWarning)
            try:
                asyncio.run(call())
                failure = []
            except (EtcdError, pykvd.backup.RestoreError) as error:
                failure = [f"Error: {error}", *getattr(error, "__notes__", ())]
        told = [f"Warning: {each.message}" for each in caught]
        return Said(not failure, "\n".join([*told, *failure]))

    def files_of_others(self):
        """The files of the store that the service user does not own."""
        found = subprocess.run(
            ["find", *self.directories, "-ignore_readdir_race", "!", "-uid", str(SERVICE_USER)],
            capture_output=True,
            text=True,
            check=False,
        )
        return found.stdout.splitlines()


async def _awaited(result):
    return await result if isawaitable(result) else result


def _give_away(path):
    if IS_ROOT:
        os.chown(path, SERVICE_USER, SERVICE_USER)


class _ServiceCluster(Cluster):
    def make_member(self, name):
        member = super().make_member(name)
        if IS_ROOT:
            member.kind = replace(PYKVD, command=(*SERVICE_PYTHON, "-m", "pykvd"))
        _give_away(member.home)
        return member


class Members(Scene):
    """Members of `pykvd`. The operator and the application know only n1."""

    def __init__(self, home, names, flags=()):
        super().__init__(home)
        backups = f"--backup-to={self.archive}", "--backup-lag=100ms"
        flags = *QUICK, *backups, f"--quota-backend-bytes={QUOTA}", *flags
        self.cluster = _ServiceCluster(home, names, flags)
        self.n1 = n1 = self.cluster["n1"]
        self.endpoints, self.data = n1.endpoint, n1.data
        #: What a restore needs to know of n1.
        self.member = {
            "name": n1.name,
            "initial_cluster": n1.initial_cluster,
            "initial_advertise_peer_urls": n1.peer_url,
        }
        member = " ".join(f"--{k.replace('_', '-')}={v}" for k, v in self.member.items())
        self.words |= {"endpoints": n1.endpoint, "data": n1.data, "member": member}

    @property
    def directories(self):
        """The data directories."""
        return [each.data for each in self.cluster]

    @contextmanager
    def running(self):
        """Start all members, and kill them at the end."""
        with ending(self.cluster):
            self.cluster.start()
            self.words |= {each.name: f"{each.id:x}" for each in self.cluster}
            yield

    def stop(self):
        """Stop n1."""
        self.n1.stop()

    def start(self):
        """Start n1, unless it runs."""
        if not self.n1.running:
            self.n1.start()


class Directory(Scene):
    """A directory that a program of the service user keeps open with `pykvd.open`."""

    _PROGRAM = """
import sys, pykvd
with pykvd.open(sys.argv[1], pykvd.Config(backup_to=sys.argv[2], backup_lag="100ms")) as db:
    print("open", flush=True)
    sys.stdin.read()
db.wait_stopped()
"""

    def __init__(self, home):
        super().__init__(home)
        self.data = home / "app.pykvd"
        self.directories = [self.data]
        self.endpoints = f"unix://{self.data}/daemon/socket"
        self.words |= {"endpoints": str(self.data), "data": self.data, "member": ""}
        self._program = None

    @contextmanager
    def running(self):
        """Start the program, and end it at the end."""
        try:
            self.start()
            yield
        finally:
            self.stop()

    def stop(self):
        """End the program, and wait for its server."""
        program, self._program = self._program, None
        if program:
            program.communicate()

    def start(self):
        """Start the program, unless it runs."""
        if not self._program:
            words = [*SERVICE_PYTHON, "-c", self._PROGRAM, self.data, self.archive]
            self._program = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert self._program.stdout.readline() == b"open\n"
