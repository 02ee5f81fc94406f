"""Correct behaviour that the model of the recipes must accept, with the events written out."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from pykvd.client import errors
from pykvd.common.levels import Level
from pykvd.pb.kv_pb2 import KeyValue
from tests.unit.client.simulated.history import Change
from tests.unit.client.simulated.model import PATIENCE, Run
from tests.unit.client.simulated.recipes.queues import Item, Queueing
from tests.unit.client.simulated.recipes.scenario import Violation
from tests.unit.client.simulated.world import World
from tests.unit.client.virtual_runs import running


def calm_run(recipe, **plan):
    calm = {"faults": (), "clients": ("asyncio",), "workers": 1, "user": "anyone", "burst": 0}
    return Run(0, recipe=recipe, seconds=1, **calm, **plan)


def record_put(scenario, key, value=b"", lease=0):
    """Add a put to the history; one with a value is an item."""
    revision = scenario.history.revision + 1
    kv = KeyValue(key=scenario.base + key, value=value, lease=lease)
    kv.create_revision = kv.mod_revision = revision
    scenario.history.add(revision, [Change(0.0, kv, deleted=False)])
    if value:
        scenario.items[value] = Item(priority=0, since=revision - 1)
    return kv


def test_queue_simulation_accepts_a_queue_empty_error_after_a_restart_but_not_in_the_outage():
    run = calm_run("queue get", latency=0.0001)

    async def restart():
        restarting = asyncio.create_task(run.storm._restart(seconds=3.0))
        await asyncio.sleep(2.5)
        with pytest.raises(Violation, match="takes an outage for an empty queue"):
            run.scenario.check_empty(Mock(), errors.QueueEmpty())
        started, start = asyncio.Event(), run.world.store.start
        run.world.store.start = lambda: (start(), run.world.loop.run(started.set))
        await started.wait()
        run.scenario.check_empty(Mock(), errors.QueueEmpty())
        await restarting

    run.world.run(restart())


def test_queue_simulation_counts_a_possibly_cancelled_item_as_waiting_if_the_quota_was_full():
    scenario = calm_run("queue claim").scenario
    scenario._attempts, scenario.run.storm.was_full = 2, True
    item = record_put(scenario, b"q/1", b"item")
    scenario.items[b"item"].may_be_removed = True
    assert scenario.waiting() == [item]
    scenario.edited.add(item.key)  # its count of attempts may be anything
    assert scenario.waiting() == []


@pytest.mark.parametrize(("level", "may_pass"), [(Level.V0_7 - 1, True), (Level.V0_7, False)])
def test_queue_simulation_lets_only_old_servers_skip_an_item_whose_claim_has_no_lease(
    level, may_pass
):
    scenario = calm_run("queue get", level=level).scenario
    record_put(scenario, b"q/1", b"item 1")
    record_put(scenario, b"__claims/q/1")
    second = record_put(scenario, b"q/2", b"item 2")
    with nullcontext() if may_pass else pytest.raises(Violation, match="before"):
        scenario.check_order(Mock(), second, second.mod_revision, second.mod_revision + 1)


def test_queue_simulation_accepts_early_delivery_of_an_item_only_if_its_delay_key_was_edited():
    scenario, actor = calm_run("queue get").scenario, Mock()
    record_put(scenario, b"q/1", b"item")
    record_put(scenario, b"q/2", b"item")  # an interrupted `get` has put it back
    scenario.items[b"item"].not_before = 3.0
    with pytest.raises(Violation, match="before its delay is over"):
        scenario.delivered(actor, b"item")
    scenario.edited.add(scenario.hiding + b"1")
    assert scenario.delivered(actor, b"item").workers == [actor]


async def test_queue_simulation_records_timeouts_of_a_reused_claim_object_by_its_first_time_limit():
    def fail_after_a_second(*_, **__):
        run.world.scheduler.run(run.now + 1.0)
        raise errors.Unavailable

    run, actor = calm_run("queue claim", shared=True), Mock(within=fail_after_a_second)
    for timeout in (1.0, 4.0):
        with pytest.raises(errors.Unavailable):
            await run.scenario.take(actor, timeout)
    assert run.scenario._given_up == [(0.0, 1.0), (1.0, 2.0)]


async def test_queue_simulation_accepts_an_extra_counted_attempt_only_if_a_claim_call_timed_out(
    monkeypatch,
):
    monkeypatch.setattr(Queueing, "conclude", AsyncMock())
    scenario = calm_run("queue claim").scenario
    item = record_put(scenario, b"q/1", b"item")
    for lease in (1, 2):
        record_put(scenario, b"__claims/q/1", lease=lease)
    scenario._attempts, scenario.items[b"item"].tries = 3, 1
    scenario.check_attempt(2, 3, item)
    with pytest.raises(Violation, match="has lost an attempt"):
        await scenario.conclude()
    scenario._given_up.append((0.0, 1.0))  # the first claim returns only now
    await scenario.conclude()


@pytest.mark.parametrize(("latency", "round_seconds"), [(0.002, 10), (0.2, 25)])
def test_a_lock_simulation_with_many_slow_rounds_may_run_past_the_base_time_limit(
    latency, round_seconds
):
    run = calm_run("lock", latency=latency, rounds=16)
    run.scenario.again = lambda actor, _: actor.sleep(round_seconds)
    run.check()
    assert run.now > PATIENCE


def test_a_watch_on_the_simulated_network_delivers_several_megabytes_of_events():
    @running(World(0))
    async def _(client):
        async with client.watch("k") as watch:
            for _ in range(4):
                written = await client.put("k", bytes(700_000))
                assert (await watch.get(10)).revision == written.revision
