"""`schedule` with both clients on virtual time, and its periods at daylight saving."""

import asyncio
import sys
import threading
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from pykvd.client import errors
from pykvd.client.recipes import scheduling
from pykvd.client.recipes.periods import Periods
from tests.unit.client.virtual_runs import as_actor, running

MINUTE = timedelta(minutes=1)
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
both_clients = pytest.mark.parametrize("kind", ["asyncio", "blocking"])


@pytest.fixture
def world(make_world):
    return make_world(1)


@pytest.fixture(autouse=True)
def clock(request, monkeypatch):
    """The time of day at the start of the world; a test sets the clock by changing `clock[0]`."""
    start = [NOON]
    if "world" in request.fixturenames:
        scheduler = request.getfixturevalue("world").scheduler
        monkeypatch.setattr(scheduling, "_now", lambda: start[0] + timedelta(seconds=scheduler.now))
    return start


async def run_for(world, actor, seconds, function, when="* * * * *"):
    stop = threading.Event()
    world.scheduler.after(seconds, stop.set)
    await actor.do(partial(actor.client.schedule, "s", when, actor.function(function), stop=stop))


@both_clients
def test_three_callers_run_each_period_once_and_repeat_a_failed_or_lost_run(world, kind):
    begun = []

    async def scenario(actor):
        async def function(period, held):
            begun.append((period - NOON) // MINUTE)
            await actor.sleep(3)
            if begun == [0, 1]:
                raise KeyError
            is_lost = begun == [0, 1, 1, 2]
            if is_lost:
                await actor.do(partial(actor.client.delete, "s/lock/", prefix=True))
            assert bool(await actor.do(actor.client.txn().when(held).commit)) != is_lost

        await actor.gather(*[partial(run_for, world, actor, 200, function)] * 3)
        assert world.scheduler.now < 201
        assert len(world.store.keys(b"s/")) == 1
        assert not world.store.leases

    as_actor(world, kind, scenario)
    assert begun == [0, 1, 1, 2, 2, 3]


@both_clients
def test_missed_periods_run_once_and_an_outage_at_the_end_of_a_run_repeats_none(world, kind, clock):
    begun = []

    async def scenario(actor):
        async def function(period, _):
            begun.append(period)
            world.network.cut_off.add(1)
            world.scheduler.after(12, world.network.cut_off.clear)

        await run_for(world, actor, 40, function, 10 * MINUTE)
        clock[0] += 55 * MINUTE
        await run_for(world, actor, 40, function, 10 * MINUTE)

    as_actor(world, kind, scenario)
    assert begun == [NOON, NOON + 50 * MINUTE]


@pytest.mark.parametrize(("ahead", "is_told"), [(365 * 1440 * MINUTE, True), (MINUTE / 2, False)])
def test_a_clock_that_was_ahead_runs_no_period_twice_and_blocks_none_in_silence(
    world, clock, caplog, ahead, is_told
):
    begun = []

    async def scenario(actor):
        async def function(period, _):
            begun.append(period)

        clock[0] += ahead
        await run_for(world, actor, 35, function)
        clock[0] -= ahead
        runs = len(begun)
        await run_for(world, actor, 60, function)
        assert len(begun) == runs
        told = [each.getMessage() for each in caplog.records if each.levelname == "ERROR"]
        assert any("s/last-run" in text and "blocked" in text for text in told) == is_told
        if is_told:
            await actor.do(partial(actor.client.delete, "s/last-run"))
            await run_for(world, actor, 5, function)
            assert begun[-1] == NOON + MINUTE

    as_actor(world, "asyncio", scenario)


def test_a_run_whose_process_dies_is_repeated_and_a_foreign_record_is_refused(world):
    @running(world)
    async def _(client):
        begun = []

        async def hang(period, _):
            begun.append(period)
            await asyncio.sleep(1000)

        async with world.client(2) as dying:
            first = asyncio.create_task(dying.schedule("s", 60 * MINUTE, hang))
            await asyncio.sleep(1)
            world.network.cut_off.add(2)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.schedule("s", 60 * MINUTE, hang), 25)
            first.cancel()
            await asyncio.wait([first])
        assert begun == [NOON, NOON]
        await client.put("s/last-run", '{"format": 2}')
        with pytest.raises(errors.NameConflict, match="s/last-run"):
            await client.schedule("s", MINUTE, hang)


def starts(when, zone, day):
    """The periods that a clock meets within three days around `day`, in steps of five minutes."""
    periods = Periods(when, ZoneInfo(zone))
    begin = datetime.fromisoformat(f"{day}T00:00Z") - timedelta(days=1)
    found = {}
    for step in range(3 * 288):
        start, end = periods.around(now := begin + step * 5 * MINUTE)
        assert start <= now < end
        assert found.setdefault(start, end) == end
    assert all(found[one] == other for one, other in pairwise(found))
    local = [each.astimezone(periods.tz) for each in found]
    return [f"{each:%H:%M%z}" for each in local if each.date().isoformat() == day]


@pytest.mark.parametrize(
    ("when", "zone", "day", "wanted"),
    [
        ("30 2 * * *", "Europe/Berlin", "2030-03-31", ["03:00+0200"]),
        ("0,30 2,3 * * *", "Europe/Berlin", "2030-03-31", ["03:00+0200", "03:30+0200"]),
        ("30 2 * * *", "Europe/Berlin", "2030-10-27", ["02:30+0200"]),
        ("*/30 2 * * *", "Europe/Berlin", "2030-10-27", ["02:00+0200", "02:30+0200"]),
        ("0 0 * * *", "America/Santiago", "2030-09-08", ["01:00-0300"]),
        ("45 1 * * *", "Australia/Lord_Howe", "2030-04-07", ["01:45+1100"]),
    ],
)
def test_a_time_that_daylight_saving_skips_or_repeats_begins_one_period(when, zone, day, wanted):
    assert starts(when, zone, day) == wanted


@pytest.mark.parametrize("when", ["0 * * * *", 60 * MINUTE])
@pytest.mark.parametrize(("day", "hours"), [("2030-03-31", 23), ("2030-10-27", 25)])
def test_an_hourly_schedule_has_a_period_for_each_real_hour(when, day, hours):
    assert len(starts(when, "Europe/Berlin", day)) == hours


@pytest.mark.parametrize("when", [60, timedelta(0), "daily", "61 * * * *", "0 0 30 2 *", "* " * 6])
def test_a_bad_when_is_refused(when):
    with pytest.raises((TypeError, ValueError), match=r"^when: "):
        Periods(when, UTC).around(NOON)


def test_only_a_cron_expression_needs_cronsim(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    assert Periods(MINUTE, UTC).around(NOON) == (NOON, NOON + MINUTE)
    with pytest.raises(ModuleNotFoundError, match="the extra `cron`"):
        Periods("* * * * *", UTC).around(NOON)
