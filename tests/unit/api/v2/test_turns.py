"""Clients of the v2 API take turns."""

import asyncio
from types import SimpleNamespace

from pykvd.api.http import make_v2_store
from pykvd.api.v2.changes import KeyRequest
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
