"""Every committed change is in the audit log of some member, whatever goes wrong."""

from __future__ import annotations

import asyncio
from collections import defaultdict

import pytest

from pykvd.cluster.node.observation import write_audit
from pykvd.cluster.node.observation.audit import Audit
from pykvd.cluster.node.responder import UNDELIVERED
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.models import seeds
from tests.simulation.simulator.call import ClientCall, InjectedError
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.plan import FAULTS, Plan
from tests.simulation.simulator.run import run_world
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import World


@pytest.fixture
def logged(monkeypatch):
    """By member: the revisions that have lines, and those in gaps."""
    lines, gaps = defaultdict(set), defaultdict(set)

    def member():
        return asyncio.get_running_loop().owner.id

    def wrote(_self, _action, _key, revision, **_):
        lines[member()].add(revision)

    monkeypatch.setattr(Audit, "wrote", wrote)
    monkeypatch.setattr(Audit, "writes_many", lambda _, number, **__: lines[member()].add(number))
    monkeypatch.setattr(Audit, "gap", lambda _, a, b: gaps[member()].update(range(a, b + 1)))
    return lines, gaps


def turn_on(world):
    for process in world.members.values():
        process.config = process.config._replace(audit_writes=True)


def test_the_leader_audit_logs_a_delete_although_the_follower_that_received_it_crashes(logged):
    lines, gaps = logged
    script = Script(snapshot_count=5)
    turn_on(script.world)
    with script:
        leader, asked = script.leader, script.followers[0]
        deletion = script.put(asked, b"k1") + 1
        last = leader.node.raft.status().last_index
        script.ask(asked, Method.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k1"))
        script.until_exactly(lambda: leader.node.raft.status().last_index > last)
        asked.crash()
        for _ in range(30):
            script.put(leader, b"k2")
        assert deletion in lines[leader.id] - lines[asked.id]
        asked.start()
        script.until(lambda: deletion in gaps[asked.id])


@pytest.mark.parametrize("seed", seeds(20, short=1))
def test_each_member_audits_every_revision_or_logs_that_it_skipped_it(seed, logged):
    lines, gaps = logged
    faults = tuple(each for each in FAULTS if each != "damage")
    world = World(seed, Plan(faults=faults, snapshot_count=10, page=1, pauses=0.2))
    turn_on(world)
    run_world(world)
    revisions = set(range(2, world.checks.truth.revision + 1))
    assert set().union(*lines.values()) == revisions
    for member in world.members:
        assert lines[member] | gaps[member] == revisions


@pytest.mark.quick
def test_a_delayed_response_that_cannot_be_delivered_fails_only_its_own_call(monkeypatch):
    def later(callback):
        asyncio.get_running_loop().call_soon(callback)

    reply = ClientCall.reply
    failures = []

    def fail_once(call, message):
        if failures:
            raise failures.pop()
        reply(call, message)

    monkeypatch.setattr(write_audit, "when_logged", later)
    monkeypatch.setattr(ClientCall, "reply", fail_once)
    script = Script(size=1)
    turn_on(script.world)
    with script:
        for key in (b"k1", b"k2"):
            script.put(script.leader, key)
        failures.append(InjectedError())
        requests = (rpc.DeleteRangeRequest(key=key) for key in (b"k1", b"k2"))
        calls = [script.ask(script.leader, Method.DELETE_RANGE, each) for each in requests]
        script.run(1.0)
        assert sorted(each.error for each in calls) == ["", UNDELIVERED]
