"""An operator stops all members, in any order, and then restores.

Each member archives what it has as it stops, without knowing what the others write meanwhile.
"""

from __future__ import annotations

from itertools import cycle
from typing import TYPE_CHECKING, NamedTuple

from pykvd.config import Config
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.archive_checks import Restores
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from tests.simulation.simulator.archive_world import ArchiveWorld, ArchivingProcess

#: How long the members may take to start, or to stop.
LIMIT_SECONDS = 60.0


class Signal(NamedTuple):
    """A member's SIGTERM."""

    seconds: float = 0.0
    """When it comes, after the idle time."""
    drain_seconds: float = 0.0
    """How long the member then waits for its clients, before it archives the rest."""


class Stop(NamedTuple):
    """All members start with a `--backup-lag` and `--backup-every`, write, and stop."""

    lag_seconds: float
    every_seconds: float
    writes: tuple[Method, ...]
    idle_seconds: float
    signals: tuple[Signal, ...]
    """The leader's, then the others' by ID, in a cycle."""


def draw_stop(rng: Random) -> Stop:
    """The idle time may be shorter or longer than the lag, and than clocks may differ."""
    return Stop(
        lag_seconds=rng.choice((1.5, 10.0, 30.0)),
        every_seconds=rng.choice((5.0, 1000.0, 1000.0)),
        writes=tuple(rng.choices((Method.PUT, Method.PUT, Method.GRANT), k=rng.randrange(4))),
        idle_seconds=rng.choice((0.0, 2.0, 4.0, 12.0)),
        signals=tuple(_draw_signal(rng) for _ in range(5)),
    )


def _draw_signal(rng: Random) -> Signal:
    """Members stop together, while another one is stopping, or one after the other."""
    seconds = rng.choice((0.0, 2.0)) + rng.choice((0.0, rng.uniform(0.0, 0.3)))
    return Signal(seconds, drain_seconds=rng.choice((0.0, rng.uniform(0.0, 1.0))))


def run_stop(world: ArchiveWorld, stop: Stop) -> None:
    """Carry a stop out in a healed world, and judge the restores. Raises Violation."""
    world.note("%s", stop)
    members = [each for each in world.members.values() if not each.gone]
    _restart(world, members, stop)
    for method in stop.writes:
        _write(world, method)
    world.scheduler.run(world.scheduler.now + stop.idle_seconds)
    members.sort(key=lambda each: each is not world.leader())
    _stop(world, members, stop.signals)
    world.count("all members stopped")
    Restores(world).check_moments()


def _restart(world: ArchiveWorld, members: list[ArchivingProcess], stop: Stop) -> None:
    _stop(world, members, (Signal(),))
    world.config = Config(
        backup_to=world.config.backup_to,
        backup_lag=stop.lag_seconds,
        backup_every=stop.every_seconds,
        backup_keep=f"{world.keep_seconds}s",
    )
    for member in members:
        # A flag that is left from a disaster would expel the members that have joined since.
        member.forced = False
        member.start()
    _wait(world, "start", lambda: all(each.serving or each.gone for each in members))
    _wait(world, "elect a leader", lambda: world.leader() is not None)


def _write(world: ArchiveWorld, method: Method) -> None:
    number = world.next_number
    put = rpc.PutRequest(key=b"k0", value=b"%d" % number)
    grant = rpc.LeaseGrantRequest(ID=number + 1000, TTL=1000)
    if leader := world.leader():
        world.clients[0].start(leader, method, put if method is Method.PUT else grant)
    world.scheduler.run(world.scheduler.now + 0.5)


def _stop(
    world: ArchiveWorld, members: list[ArchivingProcess], signals: tuple[Signal, ...]
) -> None:
    for member, signal in zip(members, cycle(signals)):
        member.drain_seconds = signal.drain_seconds
        world.scheduler.after(signal.seconds, member.stop)
    _wait(world, "stop", lambda: not any(each.running for each in members))


def _wait(world: ArchiveWorld, what: str, condition: Callable[[], bool]) -> None:
    scheduler = world.scheduler
    deadline = scheduler.now + LIMIT_SECONDS
    while not condition():
        if scheduler.now > deadline:
            raise Violation(f"the members do not {what}")
        scheduler.run(scheduler.now + 0.1)
