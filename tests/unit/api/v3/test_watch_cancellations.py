"""Each watch that ends is counted once, by its reason, and logged within bounds."""

import logging

import pytest

from pykvd.api.metrics.storage import _watches
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.watch import cancellations
from pykvd.store.watch.cancellations import Cancellations, Reason
from tests.unit.api.v3.open_streams import Stream
from tests.unit.api.v3.secured import READ, secured
from tests.unit.cluster.node.running import turn


@pytest.fixture
async def member(tmp_path):
    async with secured(tmp_path) as started:
        await started.grant([(READ, b"a", b""), (READ, b"b", b"")])
        yield started


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "pykvd")
    return lambda: [each.msg.fields for each in caplog.records if each.name == "pykvd.watch"]


def counts(member):
    return {why.value: n for why, n in member.node.hub.cancellations.counts.items() if n}


async def test_each_cancelled_watch_is_counted_and_logged_with_its_reason(member, lines):
    for _ in range(3):
        await member.root("KV.Put", key=b"a")
    await member.root("KV.Compact", revision=4)
    stream = Stream(member)
    await stream.watch(key=b"a", start_revision=2)
    assert (await stream.response()).compact_revision == 4
    for key in (b"a", b"a", b"b"):
        await stream.watch(key=key)
    for request in (
        {"cancel_request": {"watch_id": 0}},  # the compacted one
        {"cancel_request": {"watch_id": 1}},
        {"create_request": {"key": b"a", "watch_id": 2}},
        {"create_request": {"key": b"forbidden"}},
    ):
        stream.send(rpc.WatchRequest(**request))
        assert (await stream.response()).canceled
    await member.root("Auth.RoleRevokePermission", role=f"r{READ}", key=b"b")
    assert (await stream.response()).canceled
    assert counts(member) == {"compacted": 1, "client": 1, "invalid": 1, "auth": 2}
    assert [(each["reason"], each["user"], each["key"]) for each in lines()] == [
        ("compacted", "user", b"a"),
        ("invalid", "user", b"a"),
        ("auth", "user", b"forbidden"),
        ("auth", "user", b"b"),
    ]
    assert 'reason="compacted"' in str(list(_watches(member.node.hub, [])))


@pytest.mark.parametrize("reason", ["stream_closed", "auth", "corrupt"])
async def test_ending_a_watch_stream_counts_each_of_its_watches_as_cancelled_with_the_cause(
    member, reason
):
    stream = Stream(member)
    for key in (b"a", b"b"):
        await stream.watch(key=key)
    if reason == "auth":
        await member.root("Auth.UserDelete", name="user")
    elif reason == "corrupt":
        for listener in member.node.local.while_corrupt:
            listener()
    member.services.close()
    await turn()
    assert counts(member) == {reason: 2}


def test_watch_cancellation_logging_is_rate_limited_per_reason_and_period(lines, monkeypatch):
    noted = Cancellations()
    for period in (1, 2):
        now = period * cancellations.PERIOD_S
        monkeypatch.setattr(cancellations.clocks, "monotonic", lambda now=now: now)
        for reason in [Reason.INVALID] * 1000 + [Reason.COMPACTED]:
            noted.note(reason, 1, "", "", bytes(1000))
        assert len(lines()) == period * (cancellations.LINES + 1)
    assert noted.counts[Reason.INVALID] == 2000
    assert len(lines()[0]["key"]) == cancellations.KEY_BYTES
