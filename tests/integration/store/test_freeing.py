"""A server frees its own space: by defragmenting, and by the compactions that it was allowed."""

import os
import shutil
import time
from contextlib import contextmanager, suppress
from functools import partial

import pytest

import pykvd
from pykvd.client import errors
from pykvd.cluster.node.machine import THIS_MACHINE
from pykvd.cluster.node.node import Node
from pykvd.cluster.space import admission, freeing
from tests.harness import wait_until

QUOTA = 4 << 20
#: A value that nearly fills its three pages.
VALUE = os.urandom(48_000)
DAY_NS = 86_400 * 10**9


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(admission, "INTERVAL", 0.05)


@pytest.fixture
def serving(tmp_path):
    @contextmanager
    def serving(**options):
        config = pykvd.Config(
            data_dir=tmp_path / "data",
            quota_backend_bytes=QUOTA,
            backend_batch_limit=1,
            unsafe_no_fsync=True,
            **options,
        )
        with pykvd.serve(config, port=0) as server, server.client() as client:
            yield client

    return serving


@pytest.fixture
def skip_a_day(monkeypatch):
    ahead = [0]
    machine = THIS_MACHINE._replace(time_ns=lambda: time.time_ns() + sum(ahead))
    monkeypatch.setattr("pykvd.server.running.Node", partial(Node, machine=machine))
    return lambda: ahead.append(DAY_NS)


def rewrite(client, share):
    """Write that share of the quota to one key; returns the last revision."""
    count = int(share * QUOTA / len(VALUE))
    return max(client.put("key", VALUE).revision for _ in range(count))


def fill(client):
    with pytest.raises(errors.NoSpace):
        rewrite(client, 2)
    wait_until(client.maintenance.alarms, "the alarm")


def compact(client):
    client.compact(client.maintenance.status().revision, physical=True)


def wait_for_room(client):
    wait_until(lambda: not client.maintenance.alarms(), "the alarm to end")
    assert client.maintenance.status().db_size < 0.8 * QUOTA
    client.put("key", VALUE)


def logged(caplog, text):
    return [each for each in caplog.records if text in each.getMessage()]


def test_one_compaction_ends_nospace_without_a_retention(serving, caplog):
    with serving() as client:
        fill(client)
        assert client.get("key", revision=2)
        assert "--early-compaction" in logged(caplog, "space exceeded")[0].getMessage()
        compact(client)
        wait_for_room(client)


def test_one_compaction_ends_nospace_if_history_and_live_keys_share_their_pages(serving):
    with serving() as client:
        with suppress(errors.NoSpace):
            for batch in range(1000):
                names = (f"{kind}/{batch}/{n}" for n in range(25) for kind in ("old", "kept"))
                client.put_many(dict.fromkeys(names, VALUE[:300]))
        wait_until(client.maintenance.alarms, "the alarm")
        client.delete("old/", prefix=True)
        compact(client)
        wait_for_room(client)


def test_without_auto_disarm_a_compacted_file_stays_full(serving):
    with serving(auto_disarm=False) as client:
        fill(client)
        compact(client)
        client.maintenance.disarm(client.maintenance.alarms()[0].member_id)
        with pytest.raises(errors.NoSpace):
            client.put("key", 2 * VALUE)


def test_no_defragmentation_begins_whose_copy_would_fill_the_disk(serving, monkeypatch, caplog):
    usage = shutil.disk_usage("/")._replace(free=1 << 20)
    with serving() as client:
        fill(client)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        compact(client)
        wait_until(lambda: logged(caplog, "could not defragment"), "the warning")
        assert client.maintenance.status().db_size > 0.9 * QUOTA


@pytest.mark.parametrize("retention", ["0", "1h"])
def test_early_compaction_keeps_writes_going_and_warns(serving, caplog, retention):
    with serving(early_compaction=True, auto_compaction_retention=retention) as client:
        newest = rewrite(client, 3)
        assert client.get("key", revision=newest)
        with pytest.raises(errors.Compacted):
            client.get("key", revision=2)
    assert {each.levelname for each in logged(caplog, "compacting early")} == {"WARNING"}
    assert not logged(caplog, "history is filling")


def fill_with_live_keys(client, value):
    """Fill the store until NOSPACE, with keys in twenty folders of equal size."""
    step = max(1, len(VALUE) // len(value))
    with suppress(errors.NoSpace):
        for batch in range(1000):
            client.put_many({f"{batch % 20:02}/{batch}/{n}": value for n in range(step)})
    wait_until(client.maintenance.alarms, "the alarm")


def wait_for_checks(monkeypatch):
    """Wait until the server has twice decided whether to compact."""
    checks = []
    check = freeing.Freeing.compact_if_crowded

    async def counted(self):
        checks.append(await check(self))

    with monkeypatch.context() as patch:
        patch.setattr(freeing.Freeing, "compact_if_crowded", counted)
        wait_until(lambda: len(checks) > 2, "the checks")


@pytest.mark.parametrize("size", [2100, len(VALUE)])
def test_a_full_store_keeps_a_deletion_until_dropping_it_ends_the_alarm(serving, monkeypatch, size):
    monkeypatch.setattr(freeing, "REST", 0)
    with serving(early_compaction=True) as client:
        fill_with_live_keys(client, VALUE[:size])
        before = client.delete("00/", prefix=True).revision - 1
        client.delete("01/", prefix=True)
        with pytest.raises(errors.NoSpace):
            client.put("key", "")
        wait_for_checks(monkeypatch)
    with serving(early_compaction=True) as client:
        wait_for_checks(monkeypatch)
        assert client.range("00/", prefix=True, revision=before).kvs
        # In one request: a deletion that came after the defragmentation would grow the file again.
        client.delete("02/", "06/")
        wait_for_room(client)


def test_a_full_store_keeps_its_history_if_a_defragmentation_is_enough(serving, monkeypatch):
    monkeypatch.setattr(freeing, "REST", 0)
    with serving(early_compaction=True, auto_disarm=False) as client:
        fill_with_live_keys(client, VALUE)
    with serving(auto_disarm=False) as client:
        for key in client.range("", prefix=True, keys_only=True).kvs:
            before = client.delete(key.key).revision
            client.compact(before, physical=True)
            if client.maintenance.status().db_size_in_use < 0.77 * QUOTA:
                break
        client.delete("19/", prefix=True)
    with serving(early_compaction=True, auto_disarm=False) as client:
        wait_for_checks(monkeypatch)
        assert client.range("19/", prefix=True, revision=before).kvs
    with serving(early_compaction=True) as client:
        wait_for_room(client)


def test_a_write_drops_history_early_only_if_it_then_fits(serving):
    with serving(early_compaction=True) as client:
        client.put("orders", "precious")
        for number in range(int(0.85 * QUOTA / len(VALUE))):
            client.put(f"live/{number}", VALUE)
        rewrite(client, 0.5)
        client.delete("key")
        compact(client)
        before = client.delete("orders").revision - 1
        with pytest.raises(errors.NoSpace):
            client.put("large", bytes(QUOTA // 4))
        assert client.get("orders", revision=before)


def test_early_compaction_of_a_server_ignores_the_disk(serving, monkeypatch):
    usage = shutil.disk_usage("/")._replace(free=1 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    monkeypatch.setattr("pykvd.cluster.space.freeing.CAPACITY_MIN_BYTES", 0)
    monkeypatch.setattr(admission, "INTERVAL", 0.001)
    with serving(early_compaction=True) as client:
        rewrite(client, 0.5)
        assert client.get("key", revision=2)


@pytest.mark.parametrize("is_early", [False, True])
def test_a_nightly_job_loses_only_expired_history_and_always_fits(
    serving, skip_a_day, caplog, is_early
):
    for _ in range(6):
        with serving(auto_compaction_retention="1h", early_compaction=is_early) as client:
            first = client.put("key", "").revision
            rewrite(client, 0.35)
            assert client.get("key", revision=first)
        skip_a_day()
    assert not logged(caplog, "compacting early")


def test_a_clock_that_jumps_under_a_running_server_expires_no_history(serving, skip_a_day):
    with serving(auto_compaction_retention="1h") as client:
        rewrite(client, 0.5)
        skip_a_day()
        fill(client)
        assert client.get("key", revision=2)


def test_no_automatic_copy_begins_that_would_leave_the_log_too_little_disk(serving, monkeypatch):
    free, postponed = [0], []
    monkeypatch.setattr(freeing, "SPARE_BYTES", 0)
    monkeypatch.setattr(
        freeing.Freeing, "_free_bytes", lambda self: self._backend.size_in_use + free[0]
    )
    monkeypatch.setattr(freeing.Freeing, "_postpone", lambda _, reason: postponed.append(reason))
    free[0] = QUOTA // 20
    with serving() as client:
        client.compact(rewrite(client, 0.8), physical=True)
        wait_until(lambda: postponed, "the refusal")
        assert client.maintenance.status().db_size > 0.8 * QUOTA
        free[0] = QUOTA // 5
        wait_until(lambda: client.maintenance.status().db_size < QUOTA / 2, "the copy")
