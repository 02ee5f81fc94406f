"""One run: a cluster, its clients, what goes wrong, and what was seen, all from one seed."""

from __future__ import annotations

import os
import shutil
from collections import Counter
from dataclasses import replace
from itertools import count
from os import getpid
from pathlib import Path
from random import Random
from tempfile import gettempdir
from typing import TYPE_CHECKING, Any

from pykvd.cluster.node.config import NodeConfig
from pykvd.raft import MessageKind
from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.membership import Member
from tests.harness.excuses import skips
from tests.simulation.simulator.administrator import Administrator
from tests.simulation.simulator.auth_check import check_auth
from tests.simulation.simulator.change_operator import Operator
from tests.simulation.simulator.checks import Checks
from tests.simulation.simulator.clocks import Clocks
from tests.simulation.simulator.crowd import Crowd
from tests.simulation.simulator.disaster import Disaster
from tests.simulation.simulator.disk import Disk
from tests.simulation.simulator.faults import Faults
from tests.simulation.simulator.fleet import Fleet
from tests.simulation.simulator.greedy import Greedy
from tests.simulation.simulator.history import check_history
from tests.simulation.simulator.holder import Holder
from tests.simulation.simulator.host import peer_url
from tests.simulation.simulator.lasting import Lasting
from tests.simulation.simulator.lease_check import check_leases
from tests.simulation.simulator.loop import Scheduler
from tests.simulation.simulator.member import Process
from tests.simulation.simulator.network import Network
from tests.simulation.simulator.plan import Plan, draw_plan
from tests.simulation.simulator.quotas import QuotaSetter
from tests.simulation.simulator.reader import Reader
from tests.simulation.simulator.rollout import Rollout
from tests.simulation.simulator.rot import Rot
from tests.simulation.simulator.time_check import check_times, times_by
from tests.simulation.simulator.transfer_check import check_transfers
from tests.simulation.simulator.variety import check_no_difference, with_variety
from tests.simulation.simulator.watch_client import WatchClient
from tests.simulation.simulator.worker import Worker

if TYPE_CHECKING:
    from pykvd.raft import Message
    from tests.simulation.simulator.host import Host
    from tests.simulation.simulator.operation import Operation

CLUSTER_ID = 0xC1
MEMORY = next(each for each in (Path("/dev/shm"), Path(gettempdir())) if os.access(each, os.W_OK))
"""Where files cost no disk, if there is such a place."""
HEARTBEAT_SECONDS = 0.2
ELECTION_SECONDS = 1.2
REST_SECONDS = 3.0
"""How long the members may take in the end to apply the same, and watches to see it."""


_numbers = count()


class World:
    """A cluster on virtual time. `plan` is drawn from the seed unless given."""

    replay = "make sim SEED={}"
    """The command that shows the run of a seed."""

    def __init__(self, seed: int, plan: Plan | None = None) -> None:
        self.seed = seed
        self.rng = self.rng_for("world")
        self.plan = plan or with_variety(draw_plan(self.rng_for("plan")), self.rng_for("variety"))
        self.scheduler = Scheduler()
        self.network = Network(self.scheduler, self.rng_for("network"), replace(self.plan.network))
        self.counts: Counter[str] = Counter()
        #: The outcomes of all members' consistency checks, if the plan has any.
        self.comparisons: Counter[tuple[str, str]] = Counter()
        self.trace: list[tuple[float, str, tuple[Any, ...]]] = []
        self.clocks = Clocks()
        self.checks = Checks(self)
        # Made by the first process that starts, removed by `close`.
        self.directory = MEMORY / f"pykvd-simulation-{getpid()}-{next(_numbers)}"
        ids = range(1, self.plan.size + 1)
        self.members: dict[int, Process] = {}
        self.fleet = Fleet(self)
        initial_members = [Member(member, "", (peer_url(member),)) for member in ids]
        for member in ids:
            bootstrap = Bootstrap(Identity(member, CLUSTER_ID), initial_members, joining=False)
            self.make_member(self.fleet.host(member), bootstrap)
        self.faults = Faults(self)
        self.operator = Operator(self)
        self.rollout = Rollout(self)
        self.history: list[Operation] = []
        self.next_number = 1
        self.healed = False
        self.end = float("inf")
        self.clients = [Worker(self, number) for number in range(1, self.plan.clients + 1)]
        self.clients += [Greedy(self, 100 + number) for number in range(self.plan.greedy)]
        self.clients += [QuotaSetter(self)] if self.plan.prefix_quotas else []
        self.clients += [Holder(self, 90)] if self.plan.holder else []
        self.readers = [Reader(self, -number) for number in range(1, self.plan.readers + 1)]
        self.crowd = Crowd(self)
        self.administrator = Administrator(self)
        self.lasting, self.rot = Lasting(self), Rot(self)
        self.watches = [WatchClient(self, number) for number in range(1, self.plan.watchers + 1)]

    def rng_for(self, purpose: str) -> Random:
        """A source of chance of its own: more draws of one do not change those of another."""
        return self.rng_of(self.seed, purpose)

    @staticmethod
    def rng_of(seed: int, purpose: str) -> Random:
        """The same, before there is a world."""
        return Random(f"{seed}/{purpose}")

    def make_member(self, host: Host, bootstrap: Bootstrap) -> Process:
        """A member with an empty disk, on a host that is no other."""
        plan, member = self.plan, bootstrap.identity.member_id
        disk = Disk(
            self.directory / f"m{member}",
            self.rng_for(f"disk {member}"),
            plan.disk,
            bootstrap,
            plan.page,
        )
        config = NodeConfig(
            name=f"m{host.id}",
            client_urls=(),
            heartbeat_interval=HEARTBEAT_SECONDS,
            election_timeout=ELECTION_SECONDS,
            pre_vote=plan.pre_vote,
            max_request_bytes=1 << 20,
            snapshot_count=plan.snapshot_count,
            snapshot_catchup=plan.snapshot_catchup,
            spare_log_bytes=plan.spare_log_bytes,
            max_learners=plan.max_learners,
            strict_reconfig=plan.strict_reconfig,
            batch_interval=0.1,
            batch_limit=50,
            compaction_batch=plan.sweep_keys,
            compaction_pause=plan.sweep_pause,
            checkpoint_interval=plan.checkpoint_seconds,
            leader_priority=dict(enumerate(plan.priorities, 1)).get(host.id, 1),
        )
        process = self.members[member] = host.process = Process(host, member, disk, config)
        process.rate = 1 + self.rng.uniform(-plan.clock_skew, plan.clock_skew)
        return process

    def add_member(self, member: int, members: list[Member]) -> None:
        """Have a member that was added start on an empty disk."""
        self.note("m%d starts for the first time", member)
        bootstrap = Bootstrap(Identity(member, CLUSTER_ID), members, joining=True)
        process = self.make_member(self.fleet.host(member), bootstrap)
        self.scheduler.after(0.1, process.start)

    # The run

    def run(self) -> None:
        """Start, let faults happen and clients work, heal, check the whole. Raises Violation."""
        try:
            self._work()
            self._calm_down()
            self._check()
        finally:
            self.close()

    def _work(self) -> None:
        if self.plan.rollout:
            self.rollout.begin()
        for process in self.members.values():
            process.start()
        self.faults.begin()
        for client in (*self.clients, *self.readers):
            client.begin()
        for watch in self.watches:
            watch.begin()
        self.administrator.begin()
        self.count(f"size {self.plan.size}")
        if self.plan.lasting:
            self.lasting.begin()
        if self.plan.rot:
            self.rot.begin()
        if self.plan.disaster:
            Disaster(self).begin()
        if self.plan.membership:
            self.operator.begin()
        if self.plan.autopilot:
            self.fleet.begin()
        self.scheduler.run(self.plan.seconds)
        if self.plan.lasting:
            self.lasting.finish()

    def _check(self) -> None:
        check_no_difference(self)
        self.checks.settled()
        self.rollout.check()
        if self.plan.autopilot:
            self.fleet.check()
        for watch in self.watches:
            watch.finish()
        commands = self.checks.commands
        proposed = [
            (member, self.clocks.right(member, shown)) for member, shown in commands.proposed
        ]
        check_history(self.history, self.checks.truth, commands.users, proposed)
        check_auth(self.history, commands.auth)
        times = times_by(self.clocks, commands.proposed)
        check_times(self.history, times, self.checks.truth.compacted)
        skips(self.counts, "that times are known", excused=not times.certain)
        skips(self.counts, "that wrong clocks are corrected", excused=times.uncorrected)
        check_transfers(self.history, self.checks.raft)
        truth, now = self.checks.truth, self.scheduler.now
        # Priorities move the lead in quiet times too, and a new leader restarts the leases.
        has_priorities = self.plan.priorities or self.plan.variety
        moved = self.checks.raft.elections[-1].time if has_priorities else 0.0
        blocked_until = max(commands.corrupt_until, moved)
        self.counts += check_leases(self.history, truth, self.plan, now, blocked_until)

    def _calm_down(self) -> None:
        """Mend everything, and give the cluster time."""
        self.end = end = self.scheduler.now + self.plan.quiet_seconds
        self.healed = True
        self.rot.mend()
        self.faults.heal()
        if self.plan.autopilot:
            self.fleet.heal()
            # The number of learners is limited, so hosts get their snapshots in turn.
            waiting = sum(each.seeks for each in self.fleet.hosts.values())
            self.end = end = end + waiting * self.plan.snapshot_seconds / self.plan.max_learners
        # A new member may need a request timeout to publish itself.
        self.scheduler.run(end - self.plan.quiet_seconds * 3 / 4)
        running = [each for each in self.members.values() if each.running]
        # The leader may be missing because a voter has never been started.
        asked = self.leader() or max(running, key=lambda e: e.node.committer.index, default=None)
        if asked is not None and not self.plan.autopilot:
            self.operator.start_missing(asked)
        self.scheduler.run(end)
        if seconds := self._seconds_for_lease_comparison():
            end += seconds
            self.scheduler.run(end)
        # Leases go on being recorded, and ending: what was begun just now may yet be done.
        commit = self.checks.raft.commit
        reached, revisions = self._scan_positions(), self._revisions_before(commit)
        while not self._at_rest() and self.scheduler.now < end + REST_SECONDS:
            self.scheduler.run(self.scheduler.now + REST_SECONDS / 100)
            # With slow steps a scan of the history takes longer; only one that advances may.
            if (new := self._scan_positions() - reached) and self.checks.at_rest():
                reached |= new
                end = self.scheduler.now
            # So does a burst of writes that was committed in time.
            if new := self._revisions_before(commit) - revisions:
                revisions |= new
                end = self.scheduler.now

    def _seconds_for_lease_comparison(self) -> float:
        """The time that the leader's comparison of leases may still take; 0 if there is none.

        Its call to a member that has just been removed times out, and then it begins anew.
        """
        leader = self.leader()
        task = leader.node.feature_level.comparison._task if leader else None
        if task is None or task.done():
            return 0.0
        config = leader.node.local.config
        return config.request_timeout + 2 * config.election_timeout

    def _revisions_before(self, index: int) -> set[tuple[int, int]]:
        """Each member that has not applied that index yet, and the revision of its store."""
        nodes = {each.id: each.node for each in self.members.values() if each.serving}
        return {
            (id_, node.store.revision)
            for id_, node in nodes.items()
            if node.committer.index < index
        }

    def _scan_positions(self) -> set[tuple[int, int]]:
        """The member and the next revision of each watcher that reads history."""
        serving = [each for each in self.members.values() if each.serving]
        return {(each.id, watcher.next) for each in serving for watcher in each.node.hub._unsynced}

    def _at_rest(self) -> bool:
        watched = not any(watch.missing() for watch in self.watches)
        return watched and self.checks.at_rest()

    def close(self) -> None:
        """End all processes and delete their files."""
        for process in self.members.values():
            if process.running:
                process.loop.kill()
            process.disk.leave()
            process.disk.log_files.forget()
        shutil.rmtree(self.directory, ignore_errors=True)

    def leader(self) -> Process | None:
        """The running member that leads the newest term."""
        leaders = [
            each for each in self.members.values() if each.running and each.node.local.is_leader
        ]
        return max(leaders, key=lambda each: each.node.raft._raft.term, default=None)

    def disconnected(self, process: Process) -> None:
        """The connections of a process are gone."""
        others = self.crowd, self.administrator, self.lasting, self.rot
        for client in (*self.clients, *self.readers, *others):
            client.disconnected(process)
        for watch in self.watches:
            watch.disconnected(process)

    def take_number(self) -> int:
        """The number of the next operation."""
        self.next_number += 1
        return self.next_number - 1

    # What was seen

    def note(self, text: str, *values: object) -> None:
        """Add a line to the trace; formatted only when it is read."""
        self.trace.append((self.scheduler.now, text, values))

    def trace_message(self, message: Message) -> None:
        """Add the arrival of a message to the trace."""
        self.trace.append((self.scheduler.now, "", (message,)))

    def count(self, what: str) -> None:
        """Count something that happened, for the report on coverage."""
        self.counts[what] += 1

    def lines(self, *, messages: bool) -> list[str]:
        """The trace as text."""
        return [
            f"{when:8.4f}  {text % values if text else describe(values[0])}"
            for when, text, values in self.trace
            if text or messages
        ]


def describe(message: Message) -> str:
    """A message in a line."""
    parts = [f"m{message.sender} -> m{message.to} {message.kind.name} t{message.term}"]
    if message.kind in (MessageKind.APPEND, MessageKind.APPEND_RESPONSE, MessageKind.VOTE):
        parts.append(f"at {message.index}/t{message.log_term}")
    if message.entries:
        parts.append(f"+{len(message.entries)}")
    if message.commit:
        parts.append(f"commit {message.commit}")
    return " ".join(parts + ["rejected"] * message.reject)
