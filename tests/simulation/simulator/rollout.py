"""Members of different feature levels, which an operator upgrades and takes back.

A member of the old release is today's node that announces nothing, offers no identity and raises
no level. It is a violation if it meets what 0.1.0 cannot apply.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.levels import HIGHEST, Level
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.apply.validate import compares_store_revision
from pykvd.store.membership import Member
from pykvd.store.mvcc.operations import txn_of
from pykvd.store.mvcc.tables import MEMBER_TABLE
from tests.simulation.simulator.call import ClientCall
from tests.simulation.simulator.operation import METHODS, Method
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

#: The store is never at revision 0, so today's members change nothing; 0.1.0 would.
NEW_REQUEST = rpc.TxnRequest(
    compare=[rpc.Compare(key=b"-", target=STORE_REVISION, mod_revision=0)],
    success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"-"))],
)


class Release(Enum):
    """What a process is started as."""

    OLD = "the old release"
    HELD = "today's release with --hold-level"
    NEW = "today's release"


def check_readable(process: Process, command: Command, request: Message) -> None:
    """A member of the old release is about to apply a command."""
    is_new = command > Command.DOWNGRADE or (
        command is Command.TXN and compares_store_revision(txn_of(request))
    )
    if is_new and process.release is Release.OLD:
        raise Violation(f"m{process.id} is of the old release and meets a new {command.name}")


def _has_name_on_disk(process: Process) -> bool:
    stored = process.node.store.backend.environment.table(MEMBER_TABLE)
    members = (Member.decode(value) for _, value in stored)
    return any(each.id == process.id and each.started for each in members)


class Rollout:
    """The operator, and a client that asks for what the new level brings."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng_for("rollout")
        #: Members that have never run without holding the level back.
        self._anchors: set[int] = set()

    def begin(self) -> None:
        """Choose the releases of the first members, before they start."""
        mixed = self._rng.random() < 0.3
        for process in self._world.members.values():
            process.next_release = self._rng.choice(list(Release)) if mixed else Release.OLD
            if process.next_release is not Release.NEW:
                self._anchors.add(process.id)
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
        # What 0.2.0 lets into the log of a cluster with 0.1.0 cannot be mended any more.
        if process.release is Release.OLD:
            return

        def answered(_code: int, text: str, _message: bytes) -> None:
            if "needs feature level" in text:
                self._world.count("request held back")

        path, payload = METHODS[Method.TXN].path, NEW_REQUEST.SerializeToString()
        process.loop.run(lambda: process.offered.call(path, payload, ClientCall(answered)))

    def _replace(self, process: Process) -> None:
        world, plan = self._world, self._world.plan
        if process.release is Release.OLD and not _has_name_on_disk(process):
            return  # today's release would take it for one that has lost its data (ADR 13)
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
        world.count("member taken back" if release is Release.OLD else "member upgraded")
        world.note("m%d is restarted as %s", process.id, release.value)
        world.faults.note_trouble()
        process.crash()
        world.scheduler.after(self._rng.uniform(0.0, 0.5), process.start)

    def check(self) -> None:
        """In the end the level has risen if all members can follow, and not if one never could."""
        state = self._world.checks.truth.newest
        members = [self._world.members.get(each.id) for each in state.members]
        if self._anchors & {each.id for each in state.members} and state.level != Level.BASE:
            raise Violation(f"the level rose although members {sorted(self._anchors)} hold it")
        if all(each and not each.gone and each.release is Release.NEW for each in members):
            if state.level != HIGHEST or not state.identity:
                raise Violation(f"all could follow, but {state.level=} and {state.identity=}")
            if self._world.plan.rollout:
                self._world.count("rollout finished")
