"""A full store has one spare room, whichever member is asked and whatever has happened to it."""

import asyncio
import warnings
from contextlib import suppress

import pytest

import pykvd
from pykvd.client.errors import NoSpace
from tests.harness import wait_until

QUOTA, SPARE = 2 << 20, 1 << 20
#: This name, and the values that fill the store, nearly fill their pages.
NAME = "x" * 16_000
#: Pages that the last write, and a commit, take beside the bytes that are counted.
SLACK = 300_000


def fill(member, value_bytes=48_000):
    with member.client() as client:
        with suppress(NoSpace):
            for number in range(200):
                client.put(f"fill/{number}", bytes(value_bytes))
        wait_until(client.maintenance.alarms, "the alarm")


def use_up(member):
    """Take locks until they are refused; returns how many there were, and the size in use."""
    with member.client() as client:
        for count in range(200):
            client.maintenance.hash()  # commits, so that the size is exact
            try:
                with client.lock(NAME):
                    pass
            except NoSpace:
                return count, client.maintenance.status().db_size_in_use
    raise AssertionError("locks are never refused")


def restart(cluster):
    for member in cluster:
        member.restart()


def move_the_lead(cluster):
    leader = cluster.leader()
    with (
        leader.client() as client,
        next(it for it in cluster if it is not leader).client() as other,
    ):
        client.maintenance.move_leader(other.maintenance.status().member_id)


def disarm(cluster):
    with cluster.leader().client() as client, warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* still full")
        for alarm in client.maintenance.alarms():
            client.maintenance.disarm(alarm.member_id)


@pytest.mark.parametrize(
    "event",
    [restart, *(pytest.param(it, marks=pytest.mark.long) for it in (move_the_lead, disarm))],
)
def test_spare_room_for_locks_under_nospace_is_renewed_by_compaction_but_not_by_a_restart(event):
    with pykvd.serve_cluster(3, pykvd.Config(quota_backend_bytes=QUOTA)) as cluster:
        first = cluster.leader()
        fill(first)
        count, size = use_up(first)
        assert count > 10
        assert size < QUOTA + SPARE + SLACK
        event(cluster)
        for member in cluster:
            assert use_up(member)[1] < size + SLACK
        with cluster.leader().client() as client:
            client.compact(client.range("fill/0").revision, physical=True)
        assert use_up(cluster.leader())[0] > 10


def test_followers_with_unflushed_writes_limit_locks_under_nospace_to_the_same_spare_room(
    monkeypatch,
):
    monkeypatch.setattr("pykvd.cluster.space.admission.INTERVAL", 3600)
    config = pykvd.Config(quota_backend_bytes=QUOTA, backend_batch_interval="1h")
    with pykvd.serve_cluster(3, config) as cluster:
        fill(cluster.leader())
        for member in cluster:
            with member.client() as client:
                client.get("k")  # it has applied the alarm
                client.maintenance.hash()
        sizes = [use_up(member)[1] for member in cluster]
        assert max(sizes) < QUOTA + SPARE + SLACK


@pytest.mark.parametrize(
    ("commits", "value_bytes"),
    [({"backend_batch_limit": 1}, 50_000), ({"backend_batch_interval": "1h"}, 800_000)],
    ids=["committed", "uncommitted"],
)
def test_a_follower_that_missed_a_nospace_alarm_refuses_locks_once_spare_room_is_used_up(
    monkeypatch, commits, value_bytes
):
    monkeypatch.setattr("pykvd.cluster.space.admission.INTERVAL", 3600)
    with pykvd.serve_cluster(3, pykvd.Config(quota_backend_bytes=QUOTA, **commits)) as cluster:
        leader = cluster.leader()
        fill(leader, value_bytes)
        _, size = use_up(leader)
        disarm(cluster)
        assert max(use_up(member)[1] for member in cluster) < size + SLACK


def test_a_follower_restored_by_snapshot_refuses_locks_once_over_quota_spare_room_is_used_up(
    caplog,
):
    caplog.set_level("INFO")
    config = pykvd.Config(quota_backend_bytes=QUOTA, snapshot_count=5, snapshot_catchup_entries=1)
    with pykvd.serve_cluster(3, config) as cluster:
        leader = cluster.leader()
        behind = next(it for it in cluster if it is not leader)
        cluster.partition([it for it in cluster if it is not behind])
        fill(leader)
        _, size = use_up(leader)
        disarm(cluster)
        cluster.heal()
        wait_until(lambda: "installed a snapshot" in caplog.text, "the snapshot")
        assert use_up(behind)[1] < size + SLACK


async def test_a_put_burst_that_triggers_nospace_still_leaves_bounded_spare_room_for_locks(
    tmp_path,
):
    with pykvd.serve(pykvd.Config(quota_backend_bytes=QUOTA), data_dir=tmp_path, port=0) as server:
        async with pykvd.AsyncClient(server.endpoint, timeout=60) as client:
            with suppress(NoSpace):
                for turn in range(20):
                    # Such values take twice their size in pages.
                    puts = (client.put(f"{turn}/{each}", bytes(2100)) for each in range(500))
                    await asyncio.gather(*puts, return_exceptions=True)
                    await client.put("probe", "")
            await client.maintenance.hash()
            full = (await client.maintenance.status()).db_size_in_use
        count, size = await asyncio.to_thread(use_up, server)
        assert count > 10
        assert size < full + SPARE + SLACK
