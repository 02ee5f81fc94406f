"""A value changes in the store's file of a running member.

It must reach no client, no other member and no backup, and the member must not start with it. Where
records have checksums, a client asks that member for it; the history is checked as always.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.operation import Method

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

KEY = b"z"
RIGHT, WRONG = b".as it was written", b".as it was wrItten"


class Rot(Client):
    """Writes the key; `strike` changes its value on one member."""

    def __init__(self, world: World) -> None:
        super().__init__(world, 98)
        self.victim: Process | None = None
        self._is_mended = False
        #: A member that has read the value gives up leading, so some runs wait for a snapshot.
        self._waits_for_copy = world.seed % 3 == 2

    def begin(self) -> None:
        """Write the key until that works, then change its value."""
        self._world.scheduler.after(0.5, self._act)

    def _next(self) -> None:
        if self._world.plan.rot:
            self.begin()

    def _act(self) -> None:
        world = self._world
        if world.healed or self._is_mended:
            return
        if self.victim:
            self._read(self.victim)
        elif world.checks.truth.get(KEY, world.checks.truth.revision):
            if not self._waits_for_copy:
                self.strike(world.leader() or self._choose_member())
            self.begin()
        else:
            self.write()

    def before_copy(self, sender: Process) -> None:
        """A member is about to read its file for a snapshot."""
        is_over = self.victim or self._is_mended or self._world.healed
        if self._world.plan.rot and self._waits_for_copy and not is_over:
            self.strike(sender)

    def _read(self, victim: Process) -> None:
        if victim.serving and not victim.node.store.backend.environment.contents.checked_from:
            self.start(victim, Method.RANGE, rpc.RangeRequest(key=KEY))
        else:
            self.begin()

    def write(self) -> None:
        """Write the key."""
        value = b"%d%b" % (self._world.next_number, RIGHT)
        self._start(Method.PUT, rpc.PutRequest(key=KEY, value=value))

    def strike(self, process: Process) -> None:
        """Change the value, if the member's file has it; on one member in a run."""
        world = self._world
        if _replace(process, RIGHT, WRONG):
            self.victim = process
            world.note("m%d has a changed value in its store", process.id)
            world.count("value changed")

    def mend(self) -> None:
        """Put the right value back while the member is down."""
        victim, self.victim = self.victim, None
        self._is_mended = True
        if victim:
            victim.crash()
            _replace(victim, WRONG, RIGHT)

    def refused(self, process: Process, error: Exception) -> None:
        """Only the victim may be refused at a start; it gets its value back for the next one."""
        if process is not self.victim:
            raise error
        self._world.count("changed value refused at a start")
        self.victim, self._is_mended = None, True
        _replace(process, WRONG, RIGHT)


def _replace(process: Process, old: bytes, new: bytes) -> bool:
    """Change the store's files in place; whether they had the bytes."""
    found = False
    for path in sorted(process.disk.directory.glob("member/db/*/data.mdb")):
        try:
            with path.open("r+b") as file:
                content = file.read()
                found |= old in content
                file.seek(0)
                file.write(content.replace(old, new))
        except FileNotFoundError:
            pass  # a replaced file, which a thread removes
    return found
