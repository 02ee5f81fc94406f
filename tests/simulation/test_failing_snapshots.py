"""A leader that cannot get its snapshots through tries again, and not many times a second."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING

from tests.simulation.simulator.peers import SimulatedPeers
from tests.simulation.simulator.script import Script

if TYPE_CHECKING:
    import pytest

    from pykvd.raft import Message


def test_retries_back_off_and_go_on(monkeypatch: pytest.MonkeyPatch) -> None:
    deliver = SimulatedPeers.send_snapshot
    attempts: list[float] = []
    with Script(snapshot_count=5, snapshot_catchup=0) as script:

        async def fail(self: SimulatedPeers, message: Message, _: object) -> None:
            attempts.append(script.world.scheduler.now)
            self._process.node.snapshot_sent(message.to, False)

        monkeypatch.setattr(SimulatedPeers, "send_snapshot", fail)
        leader, behind = script.leader, script.followers[0]
        script.isolate(behind)
        for _ in range(30):
            script.put(leader, b"k")
        script.reconnect()
        script.run(60.0)
        pauses = [later - sooner for sooner, later in pairwise(attempts)]
        assert 5 < len(attempts) < 15
        assert pauses[0] < 3
        assert 5 < max(pauses) < 12
        monkeypatch.setattr(SimulatedPeers, "send_snapshot", deliver)
        revision = script.put(leader, b"k")
        script.until(lambda: behind.node.store.revision == revision)
