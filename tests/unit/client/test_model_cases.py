"""Correct behaviour that the model of the recipes must accept, with the events written out."""

import asyncio
from unittest.mock import Mock

import pytest

from pykvd.client import errors
from pykvd.pb.kv_pb2 import KeyValue
from tests.unit.client.simulated.history import Change
from tests.unit.client.simulated.model import PATIENCE, Run
from tests.unit.client.simulated.recipes.queues import Item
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


def test_queue_simulation_accepts_early_delivery_of_an_item_only_if_its_delay_key_was_edited():
    scenario, actor = calm_run("queue get").scenario, Mock()
    job = record_put(scenario, b"q#/job/00000/" + b"1" * 34, b"item")
    scenario.items[b"item"].not_before = 3.0
    with pytest.raises(Violation, match="before its delay is over"):
        scenario.delivered(actor, b"item")
    scenario.edited.add(job.key.replace(b"/job/", b"/delay/"))
    assert scenario.delivered(actor, b"item").workers == [actor]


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
