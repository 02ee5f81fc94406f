"""Clients of the v2 API take turns."""

import asyncio
from types import SimpleNamespace

import pytest

from pykvd.api.http import make_v2_store
from pykvd.api.v2.changes import KeyRequest
from pykvd.api.v2.errors import V2Error
from pykvd.api.v2.records import event_key
from tests.unit.cluster.node.running import CONFIG, HeldLog, start_node


async def test_a_single_v2_write_overtakes_another_clients_backlog_of_large_writes(tmp_path):
    node, _ = await start_node(tmp_path, HeldLog, config=CONFIG._replace(election_timeout=600.0))
    store = make_v2_store(node, SimpleNamespace(admit=lambda _: True))
    store.start()
    large = [KeyRequest("set", f"/{number}", "v" * 50_000) for number in range(40)]
    *_, quiet = await asyncio.gather(
        *(store.change(each, "10.0.0.1:1") for each in large),
        store.change(KeyRequest("set", "/quiet", "1"), "10.0.0.2:1"),
    )
    store.stop()
    node.close()
    assert quiet.index < 20


async def test_a_v2_write_that_always_loses_to_other_members_ends_at_its_timeout(
    tmp_path, monkeypatch
):
    node, _ = await start_node(tmp_path, HeldLog, config=CONFIG._replace(election_timeout=600.0))
    monkeypatch.setattr(type(CONFIG), "request_timeout", 0.05)
    store = make_v2_store(node, SimpleNamespace(admit=lambda _: True))
    store.start()
    guard = event_key(store.state.tree.index + 1)
    store.state.revisions[guard] = 10**6  # no transaction finds this
    with pytest.raises(V2Error) as raised:
        await asyncio.wait_for(store.change(KeyRequest("set", "/key", "1")), 20)
    del store.state.revisions[guard]
    event = await store.change(KeyRequest("set", "/key", "2"))
    store.stop()
    node.close()
    assert raised.value.cause == "etcdserver: request timed out"
    assert event.previous is None
