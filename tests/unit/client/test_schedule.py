"""`schedule` with both clients on virtual time, and its periods at daylight saving."""

import asyncio
import json
import logging
import sys
import threading
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import partial
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from pykvd.client import errors
from pykvd.client.schedules import scheduling
from pykvd.client.schedules.periods import Periods
from tests.unit.client.virtual_runs import as_actor, running

MINUTE = timedelta(minutes=1)
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
both_clients = pytest.mark.parametrize("kind", ["asyncio", "blocking"])


@pytest.fixture
def world(make_world, request):
    return make_world(1, **getattr(request, "param", {}))


@pytest.fixture(autouse=True)
def clock(request, monkeypatch):
    """The time of day at the start of the world; a test sets the clock by changing `clock[0]`."""
    start = [NOON]
    if "world" in request.fixturenames:
        scheduler = request.getfixturevalue("world").scheduler
        monkeypatch.setattr(scheduling, "_now", lambda: start[0] + timedelta(seconds=scheduler.now))
    return start


async def run_for(world, actor, seconds, function, when=MINUTE, **options):
    stop = threading.Event()
    world.scheduler.after(seconds, stop.set)
    call = partial(actor.client.schedule, "s", when, actor.function(function), **options)
    await actor.do(partial(call, stop=stop))


def noting(begun, error=None):
    """A function that notes its period, in minutes after noon, and then raises `error`."""

    async def function(period, _):
        begun.append((period - NOON) // MINUTE)
        if error:
            raise error

    return function


def record(world):
    return json.loads(world.store.history.now(b"s/last-run")[0].value)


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


@pytest.mark.parametrize(
    ("attempts", "error", "runs"),
    [(1, None, [0, 10]), (None, None, [0, 0, 10]), (1, KeyError, [0, 0, 10])],
    ids=["a success with one attempt", "no limit", "a failure whose key is deleted for a retry"],
)
def test_whether_a_period_runs_again_once_the_store_has_lost_its_keys(world, attempts, error, runs):
    begun = []

    async def scenario(actor):
        async def lose_keys():
            await actor.sleep(30)
            await actor.do(partial(actor.client.delete, "s/", prefix=True))

        function = noting(begun, error)
        host = partial(run_for, world, actor, 620, function, 10 * MINUTE, attempts=attempts)
        await actor.gather(host, host, lose_keys)

    as_actor(world, "asyncio", scenario)
    assert begun == runs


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


@both_clients
def test_a_new_or_changed_cron_expression_waits_for_its_next_time(world, kind, clock, caplog):
    begun = []

    async def scenario(actor):
        await run_for(world, actor, 5, noting(begun), "0 3 * * *")
        assert "its next run is at 2030-01-02T03:00:00+00:00" in caplog.text
        await run_for(world, actor, 5, noting(begun), "0 4 * * *")
        west = timezone(-60 * MINUTE)
        await run_for(world, actor, 5, noting(begun), "0 4 * * *", tz=west)
        assert begun == []
        clock[0] += timedelta(days=3)  # times that are missed later catch up, once
        caplog.set_level(logging.INFO, "pykvd.jobs")
        for _ in range(2):
            await run_for(world, actor, 5, noting(begun), "0  4 * * *", tz=west)
        assert "the next run of the schedule 's' is at 2030-01-05T04:00:00-01:00" in caplog.text

    as_actor(world, kind, scenario)
    assert begun == [3 * 1440 - 7 * 60]


@pytest.mark.parametrize(("day", "runs"), [("2030-01-01", []), ("2029-12-31", [-540])])
def test_a_record_of_0_15_0_counts_as_the_same_expression_until_the_next_change(world, day, runs):
    begun = []

    async def scenario(actor):
        old = f'{{"format": 1, "period": "{day}T03:00:00+00:00", "host": "a", "pid": 7}}'
        await actor.do(partial(actor.client.put, "s/last-run", old))
        await run_for(world, actor, 5, noting(begun), "0 3 * * *")
        await run_for(world, actor, 5, noting(begun), "0 4 * * *")

    as_actor(world, "asyncio", scenario)
    assert begun == runs
    assert (record(world)["format"], record(world)["period"]) == (1, "2030-01-01T04:00:00+00:00")


def test_two_releases_side_by_side_each_run_their_own_times_once(world):
    old, new = [], []

    async def scenario(actor):
        async def fails_at_first(period, held):
            await noting(old, None if old else KeyError)(period, held)

        async def deploy():
            await actor.sleep(125)  # the old release is pausing after a failure
            await run_for(world, actor, 300, noting(new), "1-59/2 * * * *")

        async def restart():
            await actor.sleep(126)
            await run_for(world, actor, 1, noting(new), "* * * * *")

        first = partial(run_for, world, actor, 425, fails_at_first, "*/2 * * * *")
        await actor.gather(first, deploy, restart)

    as_actor(world, "asyncio", scenario)
    assert (old, new) == ([2, 2, 4, 6], [3, 5, 7])
    records = [each.kv.value for each in world.store.history if each.kv.key == b"s/last-run"]
    periods = [json.loads(each)["period"] for each in records]
    assert periods == sorted(periods)
    assert len(periods) == 3 + 6


def test_a_length_runs_at_once_also_after_a_cron_expression(world):
    begun = []

    async def scenario(actor):
        await run_for(world, actor, 5, noting(begun), "0 3 * * *")
        await run_for(world, actor, 5, noting(begun), 86_400)

    as_actor(world, "asyncio", scenario)
    assert begun == [-720]
    assert record(world)["period"] == "2030-01-01T03:00:00+00:00"


@pytest.mark.parametrize(
    ("length", "times"),
    [(400, [0, 10, 30, 70, 150, 310, 400, 410]), (40, [0, 4, 12, 28, 40, 44])],
)
def test_all_callers_share_pauses_that_double_and_the_next_period_starts_afresh(
    world, length, times
):
    begun = []

    async def scenario(actor):
        async def function(*_):
            begun.append(world.scheduler.now)
            raise KeyError

        await actor.gather(*[partial(run_for, world, actor, times[-1] + 3, function, length)] * 3)

    as_actor(world, "asyncio", scenario)
    assert begun == pytest.approx(times, abs=2)


@pytest.mark.parametrize(("days", "tries"), [(1, 14), (30, 18)])
def test_a_run_that_always_fails_is_tried_a_few_times_in_a_long_period(world, clock, days, tries):
    begun = []
    length = timedelta(days=days)
    clock[0], end = Periods(length, UTC).around(NOON)

    async def scenario(actor):
        while clock[0] < end:
            await run_for(world, actor, 1, noting(begun, KeyError), length)
            attempt = await actor.do(partial(actor.client.get_json, "s/last-attempt"))
            clock[0] = datetime.fromisoformat(attempt["retry_at"])

    as_actor(world, "asyncio", scenario)
    assert len(begun) == tries


@both_clients
def test_attempts_limit_the_runs_of_a_period_until_an_operator_deletes_the_key(world, kind):
    begun = []

    async def scenario(actor):
        run = partial(run_for, world, actor, function=noting(begun, KeyError), attempts=2)
        await actor.gather(*[partial(run, 100)] * 2)
        assert begun == [0, 0, 1, 1]
        await actor.do(partial(actor.client.delete, "s/last-attempt"))
        await run(2)

    as_actor(world, kind, scenario)
    assert begun == [0, 0, 1, 1, 1]


@pytest.mark.parametrize(("attempts", "runs"), [(1, 1), (None, 3)])
def test_a_lost_process_uses_an_attempt_but_causes_no_pause(world, caplog, attempts, runs):
    begun = []

    @running(world)
    async def _(client):
        async def hang(period, _):
            begun.append(period)
            await asyncio.sleep(1000)

        for _ in range(3):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.schedule("s", 3600, hang, attempts=attempts), 2)

    assert len(begun) == runs
    assert ("has not reported its end, and is not repeated" in caplog.text) == bool(attempts)


@pytest.mark.parametrize("world", [{"identifies": True}], indirect=True)
def test_a_schedule_starts_and_counts_its_failures_at_a_full_quota(world):
    begun = []

    async def scenario(actor):
        await actor.client.put("ballast", "")
        await actor.client.quotas.set("", max_keys=1)
        await run_for(world, actor, 70, noting(begun, KeyError), "* * * * *")
        attempt = await actor.client.get_json("s/last-attempt")
        assert (attempt["count"], attempt["pause"], attempt["run"]["error"]) == (2, 12, "KeyError")

    as_actor(world, "asyncio", scenario)


class PytzZone(tzinfo):
    """Like a zone of pytz, it has a name and `localize`, and each object has a single offset."""

    zone = "Europe/Berlin"
    localize = None

    def utcoffset(self, _):
        return 60 * MINUTE


def test_a_zone_of_pytz_has_the_periods_and_the_name_of_its_zoneinfo():
    periods = Periods("0 6 1 * *", PytzZone())
    start, _ = periods.around(datetime(2027, 10, 31, 1, 5, tzinfo=UTC))
    assert (start, periods.zone) == (datetime(2027, 10, 1, 4, tzinfo=UTC), "Europe/Berlin")


def test_a_zone_without_a_name_is_the_same_in_each_process():
    class Unnamed(PytzZone):
        zone = None

    assert Periods(60, Unnamed()).zone == "UTC+01:00"


@pytest.mark.parametrize(
    ("when", "start", "end"),
    [
        ("@hourly", "2030-01-01T12:00", "2030-01-01T13:00"),
        ("@daily", "2030-01-01", "2030-01-02"),
        ("@midnight", "2030-01-01", "2030-01-02"),
        ("@weekly", "2029-12-30", "2030-01-06"),
        ("@monthly", "2030-01-01", "2030-02-01"),
        ("@yearly", "2030-01-01", "2031-01-01"),
        ("@annually", "2030-01-01", "2031-01-01"),
        (90, "2030-01-01T12:00", "2030-01-01T12:01:30"),
        (0.5, "2030-01-01T12:00", "2030-01-01T12:00:00.5"),
    ],
)
def test_nicknames_and_seconds_are_periods(when, start, end):
    found = [each.replace(tzinfo=None) for each in Periods(when, UTC).around(NOON)]
    assert found == [datetime.fromisoformat(start), datetime.fromisoformat(end)]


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
        ("*/20 2 * * *", "Europe/Berlin", "2030-03-31", ["03:00+0200"]),
        ("0 */12 * * *", "America/Santiago", "2030-09-08", ["01:00-0300", "12:00-0300"]),
        ("30 2 * * *", "Europe/Berlin", "2030-10-27", ["02:30+0200"]),
        ("*/30 2 * * *", "Europe/Berlin", "2030-10-27", ["02:00+0200", "02:30+0200"]),
        ("0 0 * * *", "America/Santiago", "2030-09-08", ["01:00-0300"]),
        ("45 1 * * *", "Australia/Lord_Howe", "2030-04-07", ["01:45+1100"]),
    ],
)
def test_a_time_that_daylight_saving_skips_or_repeats_begins_one_period(when, zone, day, wanted):
    assert starts(when, zone, day) == wanted


@pytest.mark.parametrize(
    "when", ["0 * * * *", "0 */1 * * *", "0 0-23 * * *", "*/60 0-11,12-23 * * *", 60 * MINUTE]
)
@pytest.mark.parametrize(("day", "hours"), [("2030-03-31", 23), ("2030-10-27", 25)])
def test_an_hourly_schedule_has_a_period_for_each_real_hour(when, day, hours):
    assert len(starts(when, "Europe/Berlin", day)) == hours


@pytest.mark.parametrize(
    "when",
    [
        True,
        0,
        1e-9,
        float("nan"),
        None,
        timedelta(0),
        "daily",
        "@reboot",
        "61 * * * *",
        "0 0 30 2 *",
        "* " * 6,
    ],
)
def test_a_bad_when_is_refused(when):
    with pytest.raises((TypeError, ValueError), match=r"^when: "):
        Periods(when, UTC).around(NOON)


@pytest.mark.parametrize(
    ("when", "length"),
    [
        ("*/90 * * * *", r"timedelta\(minutes=90\), or 90m"),
        ("5,0-30/61 * * * *", "61m"),
        ("0 */36 * * *", r"timedelta\(hours=36\), or 36h"),
        ("0 0 */45 * *", "45d"),
        ("0 0 1 */18 *", "540d"),
        ("0 0 * * */14", "14d"),
    ],
)
def test_a_step_that_is_larger_than_its_field_is_refused_with_the_length_to_give(when, length):
    with pytest.raises(ValueError, match=f"^when: the step .*{length}"):
        Periods(when, UTC)


def test_a_step_that_spans_its_whole_field_means_what_it_says():
    assert Periods("*/60 */24 * * *", UTC).around(NOON) == Periods("@daily", UTC).around(NOON)


@pytest.mark.parametrize(("day", "hours"), [("2030-03-31", 23), ("2030-10-27", 25)])
def test_a_range_of_all_hours_runs_through_daylight_saving_as_a_star_does(day, hours):
    found = starts("*/15 0-23 * * *", "Europe/Berlin", day)
    assert found == starts("*/15 * * * *", "Europe/Berlin", day)
    assert len(found) == 4 * hours


def test_only_a_cron_expression_needs_cronsim(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    assert Periods(MINUTE, UTC).around(NOON) == (NOON, NOON + MINUTE)
    with pytest.raises(ModuleNotFoundError, match="the extra `cron`"):
        Periods("* * * * *", UTC).around(NOON)
