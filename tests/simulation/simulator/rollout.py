"""Simulates an operator who upgrades members from 0.15 to this release, and rolls them back.

A member of 0.15 is simulated by the present code, limited to feature level 6. The run fails if such
a member meets a higher level.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.levels import HIGHEST, LOWEST, Level
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.apply.validate import compares_store_revision
from pykvd.store.mvcc.operations import txn_of
from tests.simulation.simulator.call import ClientCall
from tests.simulation.simulator.operation import METHODS, Method
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pykvd.cluster.node.feature_level import FeatureLevel
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

OLD_HIGHEST = Level.V0_15
#: The store is never at revision 0, so it changes nothing. It needs level 2.
NEW_REQUEST = rpc.TxnRequest(
    compare=[rpc.Compare(key=b"-", target=STORE_REVISION, mod_revision=0)],
    success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"-"))],
)


class Release(Enum):
    """What a process is started as."""

    OLD = "0.15"
    OLD_HELD = "0.15 with --hold-level"
    HELD = "today's release with --hold-level"
    NEW = "today's release"

    @property
    def is_old(self) -> bool:
        return self in (Release.OLD, Release.OLD_HELD)

    @property
    def holds(self) -> bool:
        return self in (Release.HELD, Release.OLD_HELD)


def behave_as_last_release(part: FeatureLevel) -> None:
    """Give a node the announcement of 0.15, and let it propose no level that 0.15 lacks."""
    announcement, allowed_level = part.announcement, part._allowed_level

    def old_announcement(to):
        today = announcement(to)
        return today._replace(highest=min(today.highest, OLD_HIGHEST), release="0.15.0")

    part.announcement = old_announcement
    part._allowed_level = lambda announced: min(allowed_level(announced), OLD_HIGHEST)


def check_readable(process: Process, command: Command, request: Message) -> None:
    """A member is about to apply a command, which its release and the level must know."""
    if command is Command.LEVEL and process.release.is_old and request.level > OLD_HIGHEST:
        raise Violation(f"m{process.id} runs 0.15 and meets level {request.level}")
    is_new = command is Command.TXN and compares_store_revision(txn_of(request))
    if is_new and process.node.local.level < Level.V0_3:
        raise Violation(f"m{process.id} meets a comparison of level 2 below that level")


class Rollout:
    """The operator, and a client that asks for what a higher level brings."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng_for("rollout")
        #: Members that have never allowed today's level, and of those the ones that have always run
        #: with --hold-level.
        self._anchors: set[int] = set()
        self._holders: set[int] = set()

    def begin(self) -> None:
        """Choose the releases of the first members, before they start."""
        mixed = self._rng.random() < 0.3
        old = self._rng.choice((Release.OLD, Release.OLD_HELD))
        for process in self._world.members.values():
            process.next_release = self._rng.choice(list(Release)) if mixed else old
            if process.next_release is not Release.NEW:
                self._anchors.add(process.id)
            if process.next_release.holds:
                self._holders.add(process.id)
        self._later()

    def _later(self) -> None:
        self._world.scheduler.after(self._rng.uniform(0.2, 2.0), self._act)

    def _act(self) -> None:
        if self._world.healed:
            return
        self._later()
        serving = [each for each in self._world.members.values() if each.serving]
        if serving:
            self._ask(self._rng.choice(serving))
            self._replace(self._rng.choice(serving))

    def _ask(self, process: Process) -> None:
        def answered(_code: int, text: str, _message: bytes) -> None:
            if "needs feature level" in text:
                self._world.count("request held back")

        path, payload = METHODS[Method.TXN].path, NEW_REQUEST.SerializeToString()
        process.loop.run(lambda: process.offered.call(path, payload, ClientCall(answered)))

    def _replace(self, process: Process) -> None:
        world, plan = self._world, self._world.plan
        # The way back is safe only while another member holds the level, and stays a member.
        is_held = self._anchors - {process.id} and not (
            plan.membership or plan.autopilot or plan.disaster
        )
        choices = [Release.NEW] * 3 + [Release.HELD] + [Release.OLD] * bool(is_held)
        release = process.next_release = self._rng.choice(choices)
        if release is process.release:
            return
        if release is Release.NEW:
            self._anchors.discard(process.id)
        if not release.holds:
            self._holders.discard(process.id)
        world.count("member taken back" if release is Release.OLD else "member upgraded")
        world.note("m%d is restarted as %s", process.id, release.value)
        world.faults.note_trouble()
        process.crash()
        world.scheduler.after(self._rng.uniform(0.0, 0.5), process.start)

    def check(self) -> None:
        """In the end the level has risen if all members can follow, and not if one never could."""
        state = self._world.checks.truth.newest
        members = [self._world.members.get(each.id) for each in state.members]
        for holders, limit in ((self._anchors, OLD_HIGHEST), (self._holders, LOWEST)):
            if holders & {each.id for each in state.members} and state.level > limit:
                raise Violation(f"the level rose although members {sorted(holders)} hold it")
        if not all(each and not each.gone and not each.release.is_old for each in members):
            return
        if state.level < LOWEST:
            raise Violation(f"today's members stay at level {state.level}")
        if all(each.release is Release.NEW for each in members):
            if state.level != HIGHEST or not state.identity:
                raise Violation(f"all could follow, but {state.level=} and {state.identity=}")
            if self._world.plan.rollout:
                self._world.count("rollout finished")
