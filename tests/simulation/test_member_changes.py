"""Every change of members beside every fault: writes go on, or it is refused and the advice works.

The expected verdict is counted from the faults that the test has caused.
"""

import asyncio
import re
from contextlib import contextmanager
from itertools import product

import pytest

from pykvd.client.services import advice, surveying
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.files import layout
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.call import ClientCall
from tests.simulation.simulator.host import peer_url
from tests.simulation.simulator.script import Script

LEARNER, NEW = 8, 9
FAULTS = {
    "sound": lambda _script, _process: None,
    "dead": lambda _script, process: process.kill(),
    "frozen": lambda _script, process: process.pause(1e6),
    "cut off": Script.isolate,
    "hung disk": lambda _script, process: process.disk.hung.update(("log", "store")),
}
METHODS = {
    rpc.MemberAddRequest: methods.MEMBER_ADD,
    rpc.MemberRemoveRequest: methods.MEMBER_REMOVE,
    rpc.MemberPromoteRequest: methods.MEMBER_PROMOTE,
    rpc.MemberUpdateRequest: methods.MEMBER_UPDATE,
}
UNHEALTHY = Failure.UNHEALTHY.text


@pytest.fixture(autouse=True)
def _no_clock_and_no_thread(monkeypatch):
    async def at_once(function, *args, **options):
        return function(*args, **options)

    monkeypatch.setattr(asyncio, "to_thread", at_once)
    monkeypatch.setattr("pykvd.api.v3.cluster.member_id", lambda urls, _: int(urls[0][8]))


def addition(number, *, learner=False):
    return rpc.MemberAddRequest(peerURLs=[peer_url(number)], isLearner=learner)


def removal(process):
    return rpc.MemberRemoveRequest(ID=process.id)


class Scene(Script):
    """An operator's view of a cluster; `broken` has the members that cannot write."""

    broken = frozenset()

    def begin(self, through, request, method=None):
        """Make a call; the list gets the error's text and the response."""
        answers, path = [], (method or METHODS[type(request)]).path
        call = ClientCall(lambda _code, *answer: answers.extend(answer))
        through.loop.run(lambda: through.offered.call(path, request.SerializeToString(), call))
        return answers

    def change(self, through, request):
        """The text of the refusal; empty if there is none."""
        answers = self.begin(through, request)
        self.until(lambda: answers)
        return answers[0]

    def hint(self, through, request, refusal):
        answers = self.begin(through, surveying.MEMBERS.request(), surveying.MEMBERS)
        self.until(lambda: answers)
        [kind] = [each for each in advice.REFUSALS if each.text == refusal]
        members = surveying.MEMBERS.response.FromString(answers[1]).members
        return advice.why_refused(kind, request, members)

    def leave(self, process):
        tasks = []
        process.loop.run(lambda: tasks.append(process.loop.create_task(process.autopilot.leave())))
        self.until(lambda: process.gone or (tasks and tasks[0].done()))
        return None if process.gone else tasks[0].exception()

    def start_added(self):
        self.world.operator.start_missing(self.sound[0])
        self.until(lambda: all(each.serving for each in self.sound))

    def add_learner(self):
        # A long log, so that a learner still has nine tenths of it after a fault.
        for _ in range(40):
            self.put(self.leader, b"k")
        assert not self.change(self.leader, addition(LEARNER, learner=True))
        self.run(0.5)
        self.start_added()
        return self.world.members[LEARNER]

    def harm(self, process, fault):
        FAULTS[fault](self, process)
        self.broken |= set() if fault == "sound" else {process.id}

    def mend(self):
        self.world.faults.heal()
        self.broken = frozenset()
        self.run(6.0)

    @property
    def sound(self):
        return [each for each in self.members if not each.gone and each.id not in self.broken]

    @property
    def voters(self):
        return {each.id for each in self.sound[0].node.local.membership.voters}

    def can_write(self, voters):
        return len(voters - self.broken - {NEW}) > len(voters) / 2

    def check_writes(self, voters):
        self.run(3.0)
        assert self.voters == voters
        self.put(self.sound[0], b"k")


@contextmanager
def cluster(size, **settings):
    settings = {"strict_reconfig": True, "patience": (12.0,), "quiet_seconds": 6.0} | settings
    with Scene(size=size, **settings) as scene:
        scene.put(scene.leader, b"k")
        scene.run(0.5)
        yield scene


def cast(scene, victim, way, *, learner):
    """The member that gets the fault, and the one that is asked."""
    leader, followers = scene.leader, scene.followers
    roles = {"leader": leader, "learner": scene.add_learner() if learner else None}
    return roles.get(victim) or followers[-1], roles.get(way) or followers[0]


def cases(*changes):
    """Each combination for which a cluster has the members."""
    victims, ways = ("follower", "leader", "learner"), ("leader", "follower")
    for case in product(*changes, range(1, 6), FAULTS, victims, ways):
        *_, size, _, victim, way = case
        is_possible = (victim, way).count("follower") < size and not victim == way == "leader"
        lacks_third = "remove another" in case and size < 2 + (victim != "learner")
        if is_possible and not lacks_third:
            yield case


def plan(scene, change, sick, through):
    """The request, and the voters after it."""
    voters = scene.voters
    match change.split():
        case ["add"]:
            return addition(NEW), voters | {NEW}
        case ["add", "learner"]:
            return addition(NEW, learner=True), voters
        case ["promote"]:
            return rpc.MemberPromoteRequest(ID=LEARNER), voters | {LEARNER}
        case ["update"]:
            return rpc.MemberUpdateRequest(ID=sick.id, peerURLs=[peer_url(NEW)]), voters
        case ["remove", whom]:
            named = {"it": sick.id, "self": through.id}
            gone = named.get(whom) or min(voters - {sick.id, through.id})
            return rpc.MemberRemoveRequest(ID=gone), voters - {gone}


def try_change(change, size, fault, victim, way, *, age, cure):
    """Make a change `age` seconds after a fault; returns the advice if it was refused at first."""
    with cluster(size, max_learners=2) as scene:
        learner = change == "promote" or victim == "learner"
        sick, through = cast(scene, victim, way, learner=learner)
        before, (request, after) = scene.voters, plan(scene, change, sick, through)
        scene.harm(sick, fault)
        scene.run(age)
        if age and scene.can_write(before):
            scene.put(through, b"k")
        refusal, hint = scene.change(through, request), ""
        is_safe = scene.can_write(before) and (scene.can_write(after) or after == {1, NEW})
        assert bool(refusal) != is_safe, refusal
        if refusal:
            hint = scene.hint(through, request, refusal)
            if scene.can_write(before):
                assert refusal == expected_refusal(change, after)
                assert not (through.node.local.directory / layout.LEFT).exists()
                scene.check_writes(before)
            if not after:
                assert "stop it instead" in hint
                return hint
            assert re.findall(r"\bm(\d)\b", hint) == [str(sick.id)], hint
            if cure == "mend":
                scene.mend()
            else:
                assert f"`pykvctl member remove {sick.id}`" in hint
                assert not scene.change(through, removal(sick))
                after -= {sick.id}
            # A change that has timed out may have been made since.
            if scene.voters != after or refusal != Failure.TIMEOUT.text:
                gone = change == "promote" and LEARNER not in after
                assert gone or not scene.change(through, request)
        if after == {1, NEW}:
            scene.start_added()
        scene.check_writes(after)
        return hint


def expected_refusal(change, voters):
    if change == "promote":
        return Failure.LEARNER_NOT_READY.text
    return UNHEALTHY if voters else Failure.NOT_ENOUGH_STARTED.text


CHANGES = ("add", "add learner", "promote", "update", "remove it", "remove self", "remove another")


@pytest.mark.in_ci(
    "*-3-hung disk-follower-*",
    "promote-1-*",
    "add-[12]-dead-*",
    "add-3-fro*",
    "*self-4-hung disk-leader-*",
)
@pytest.mark.parametrize(("change", "size", "fault", "victim", "way"), list(cases(CHANGES)))
def test_a_member_change_under_a_fault_keeps_writes_going_or_is_refused_with_advice(
    change, size, fault, victim, way
):
    for age in (0.0, 8.0):
        if "member remove" in try_change(change, size, fault, victim, way, age=age, cure="mend"):
            try_change(change, size, fault, victim, way, age=age, cure="remove")


@pytest.mark.in_ci("[34]-hung disk-*-follower", "2-sound-follower-*")
@pytest.mark.parametrize(("size", "fault", "victim", "way"), list(cases()))
def test_member_leave_during_a_fault_is_refused_unless_the_remaining_members_can_commit(
    size, fault, victim, way
):
    with cluster(size, strict_reconfig=False) as scene:
        sick, leaver = cast(scene, victim, way, learner=victim == "learner")
        before, after = scene.voters, scene.voters - {leaver.id}
        scene.harm(sick, fault)
        refusal = scene.leave(leaver)
        is_spare = len(after) > 1
        is_safe = is_spare and scene.can_write(before) and scene.can_write(after)
        assert bool(refusal) != is_safe, refusal
        if refusal:
            assert isinstance(refusal, RpcError)
            if scene.can_write(before):
                scene.check_writes(before)
            scene.mend()
            assert bool(scene.leave(leaver)) != is_spare
        scene.check_writes(after if is_spare else before)


@pytest.mark.in_ci("1-*-learner")
@pytest.mark.parametrize(
    ("size", "fault", "victim"),
    [*product(range(1, 6), FAULTS, ["learner"]), *product(range(2, 6), FAULTS, ["follower"])],
)
def test_the_autopilot_promotes_a_learner_under_a_fault_only_if_writes_can_go_on(
    size, fault, victim
):
    with cluster(size, strict_reconfig=False) as scene:
        sick, _ = cast(scene, victim, "leader", learner=True)
        before, after = scene.voters, scene.voters | {LEARNER}
        for each in scene.members:
            each.loop.run(each.autopilot.start)
        scene.until(lambda: scene.leader.autopilot._wishes)
        scene.harm(sick, fault)
        scene.run(8.0)
        if scene.can_write(before):
            is_gone = victim == "learner" and fault in ("dead", "cut off")
            scene.check_writes(after if scene.can_write(after) and not is_gone else before)
        scene.mend()
        if fault == "dead":
            sick.loop.run(sick.autopilot.start)
        scene.until(lambda: scene.voters == after)


@pytest.mark.in_ci("[45]-hung disk")
@pytest.mark.parametrize(("size", "fault"), list(product(range(3, 6), FAULTS)))
def test_the_autopilot_removes_a_dead_member(size, fault):
    with cluster(size, remove_dead_after=1.0, min_members=size - 1) as scene:
        leader, (dead, sick, *_), before = scene.leader, scene.followers, scene.voters
        leader.loop.run(leader.autopilot.start)
        scene.harm(dead, "dead")
        scene.harm(sick, fault)
        scene.run(8.0)
        if scene.can_write(before):
            scene.check_writes(before - {dead.id})
        else:
            assert not leader.node.raft.status().changing


@pytest.mark.quick
def test_of_two_concurrent_removals_that_are_unsafe_together_one_is_refused():
    with cluster(4) as scene:
        sick, *leavers = scene.followers
        scene.harm(sick, "hung disk")
        answers = [scene.begin(each, removal(each)) for each in leavers]
        scene.until(lambda: all(answers))
        assert sorted(each[0] for each in answers) == ["", UNHEALTHY]
        scene.put(scene.leader, b"k")


def test_a_removal_is_refused_if_a_needed_voter_dies_during_the_health_check():
    with cluster(3) as scene:
        leader, (dying, other) = scene.leader, scene.followers
        leader.disk.hung.add("log")
        answers = scene.begin(leader, removal(other))
        scene.run(0.3)
        dying.kill()
        leader.disk.hung.clear()
        scene.until(lambda: answers)
        assert answers[0] == UNHEALTHY


def test_the_autopilot_does_not_remove_a_dead_member_that_returns_during_its_safety_check():
    with cluster(4, remove_dead_after=1.0, min_members=3) as scene:
        leader, (dead, slow, _) = scene.leader, scene.followers
        leader.loop.run(leader.autopilot.start)
        dead.kill()
        slow.disk.hung.add("log")
        scene.until(leader.autopilot._changing.locked)
        scene.mend()
        scene.check_writes({1, 2, 3, 4})


def test_member_add_is_refused_while_the_leader_cannot_reach_a_follower_and_later_succeeds():
    with cluster(3) as scene:
        sick, through = scene.followers
        scene.cut([scene.leader], [sick])
        assert scene.change(through, addition(NEW)) == UNHEALTHY
        assert "try again" in scene.hint(through, addition(NEW), UNHEALTHY)
        scene.run(8.0)  # the member that reaches all takes the lead
        assert not scene.change(through, addition(NEW))
        scene.check_writes({1, 2, 3, NEW})


def test_a_removal_is_refused_while_a_needed_voter_waits_for_a_snapshot():
    with cluster(3, snapshot_count=10, snapshot_seconds=2.8) as scene:
        late, other = scene.followers
        late.kill()
        for _ in range(40):
            scene.put(other, b"k")
        late.start()
        assert scene.change(other, removal(other)) == UNHEALTHY
        assert f"member remove {late.id}`" in scene.hint(other, removal(other), UNHEALTHY)
        scene.until(lambda: late.serving)
        assert not scene.change(other, removal(other))


@pytest.mark.parametrize("lost", ["request", "response"])
def test_a_forwarded_member_add_whose_request_or_response_is_lost_is_applied_once(
    lost, monkeypatch
):
    with cluster(2) as scene:
        [through] = scene.followers
        call, broken = through.peers.call, []

        async def breaking(member, kind, *rest):
            if kind != "change" or broken:
                return await call(member, kind, *rest)
            broken.append(lost == "response" and await call(member, kind, *rest))
            raise Failure.TIMEOUT.error()

        monkeypatch.setattr(through.peers, "call", breaking)
        assert not scene.change(through, addition(NEW))
        assert broken
        scene.check_writes({1, 2, NEW})


@pytest.mark.parametrize("way", ["leader", "follower"])
@pytest.mark.parametrize("change", ["add", "remove another", "promote"])
def test_without_strict_reconfig_a_member_change_that_loses_the_quorum_is_accepted(change, way):
    with cluster(3, strict_reconfig=False, quiet_seconds=12.0) as scene:
        sick, through = cast(scene, "follower", way, learner=True)
        request, after = plan(scene, change, sick, through)
        for each in (sick, scene.world.members[LEARNER]):
            scene.harm(each, "hung disk")
        assert not scene.can_write(after)
        assert not scene.change(through, request)
