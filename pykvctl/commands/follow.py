"""follow: run a command with the keys of a prefix, at the start and after changes."""

import os
import sys
import threading
import time
from tempfile import TemporaryFile

from pykvctl.connection.client import Client
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks import services
from pykvctl.tasks.keyfiles import write_pairs
from pykvctl.tasks.settling import Settling
from pykvctl.terminal.interrupts import recording
from pykvctl.terminal.programs import run_program
from pykvctl.terminal.streams import encode
from pykvd.client.recipes.mirror import Replica
from pykvd.common.etcd.methods import RANGE
from pykvd.common.flags.values import DURATION
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.quoting import quote

_USAGE = "follow [options] <prefix> -- <command> [args...]"


@command(
    "follow",
    usage=_USAGE,
    short_help="Runs a command with the keys of a prefix, now and after changes",
    help="Standard input has the keys of one revision, ETCD_WATCH_REVISION, as export's JSON.\n"
    "Runs never overlap. A failed run is repeated after a growing pause, or the next change.",
)
@flag("--settle", type=DURATION, default=SECOND, help="Wait until nothing has changed for so long")
def follow(session: Session, args: list[str], settle: int) -> None:
    """Keep a mirror of the prefix, and run the command whenever it has a new state."""
    (prefix,), program = services.split(session, args, 1, _USAGE)
    if not program:
        raise services.wrong_usage(_USAGE)
    if settle < 0:
        raise BadArgumentsError("--settle must not be negative")
    with services.connected(session) as client, recording(services.ENDING) as signals:
        _Follower(session, client, os.fsencode(prefix), program, signals).serve(settle / SECOND)


class _Follower:
    """Runs `program` with the states of a prefix, until `signals` has an entry."""

    def __init__(
        self,
        session: Session,
        client: Client,
        prefix: bytes,
        program: list[str],
        signals: list[int],
    ) -> None:
        self._session = session
        self._client = client
        self._program = program
        self._signals = signals
        # Like `export`, this command takes a prefix of any size.
        self._replica = Replica(client.engine, prefix, bytes, self._changed, sys.maxsize)
        self._settling: Settling
        #: Guards `_settling`, which the mirror's thread changes too.
        self._lock = threading.Lock()
        #: The keys of the last run, if that has succeeded.
        self._applied: dict[str, bytes] | None = None

    def serve(self, quiet_s: float) -> None:
        """Read the prefix and follow it; raises RequestError only for the first read."""
        replica = self._replica
        self._client.run_logged(replica.start(None), RANGE.path)
        self._settling = Settling(quiet_s, time.monotonic())
        self._client.runner.spawn(replica.follow(), replica.close)
        while not self._signals:
            if replica.closed:
                raise CommandError(str(replica.failure))
            if self._begins_run():
                self._apply(*replica.state())
            else:
                time.sleep(services.IDLE_POLL_S)

    def _changed(self, _changes: object) -> None:
        with self._lock:
            self._settling.changed(time.monotonic())

    def _begins_run(self) -> bool:
        with self._lock:
            if self._replica.stale or time.monotonic() < self._settling.due:
                return False
            self._settling.begin()
            return True

    def _apply(self, revision: int, keys: dict[str, bytes]) -> None:
        if keys == self._applied:
            return
        # A run that fails may have done half its work, so no earlier state counts as applied.
        self._applied = None
        if not keys:
            self._session.warn(f"no key begins with {quote(self._replica.prefix)}")
        if not (failure := self._run(revision, keys)):
            self._applied = keys
            self._settling.succeeded()
        elif not self._signals:
            with self._lock:
                pause_s = self._settling.failed(time.monotonic())
            self._session.warn(
                f"{self._program[0]}: {failure}, at revision {revision}; again in {pause_s:.0f} s"
            )

    def _run(self, revision: int, keys: dict[str, bytes]) -> str:
        """Run the command once; return why it has failed, or an empty text."""
        prefix = self._replica.prefix
        pairs = ((prefix + encode(name), keys[name]) for name in sorted(keys, key=encode))
        variables = {**self._session.environ, "ETCD_WATCH_REVISION": str(revision)}
        # Unlike a pipe, a file gives the command all keys even if pykvctl is killed meanwhile.
        with TemporaryFile() as file:
            file.writelines(map(str.encode, write_pairs(pairs, "json")))
            file.seek(0)
            _, failure = run_program(
                self._program, variables, lambda: bool(self._signals), stdin=file, is_shielded=True
            )
        return failure
