"""A leader that cannot get its snapshots through tries again, and not many times a second."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING

import pytest

from pykvd.raft import MessageKind
from tests.simulation.simulator.peers import SimulatedPeers
from tests.simulation.simulator.plan import ENOUGH_LOG_BYTES
from tests.simulation.simulator.script import Script

if TYPE_CHECKING:
    from pykvd.raft import Message


def test_failed_snapshot_transfers_are_retried_with_backoff_until_they_succeed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    deliver = SimulatedPeers.send_snapshot
    attempts: list[float] = []
    with Script(snapshot_count=5, snapshot_catchup=0) as script:

        async def fail(self: SimulatedPeers, message: Message, _: object) -> None:
            attempts.append(script.world.scheduler.now)
            self._process.node.peer_events.snapshot_sent(message.to, False)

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


@pytest.mark.parametrize(("pause", "sent"), [(0.2, 1), (3.0, 2)], ids=["during", "after"])
def test_a_follower_that_caught_up_during_a_snapshot_transfer_can_get_a_second_snapshot(
    pause, sent
) -> None:
    """Late acknowledgements overtake a slow snapshot; the log is kept only until its end."""
    settings = {"snapshot_count": 5, "snapshot_catchup": 0, "spare_log_bytes": ENOUGH_LOG_BYTES}
    with Script(**settings, snapshot_seconds=2.0) as script:
        leader, behind = script.leader, script.followers[0]
        counts, send, held = script.world.counts, behind.peers.send, []
        before = counts["snapshot sent"]

        def write() -> None:
            for _ in range(12):
                script.put(leader, b"k")
            script.run(0.3)

        def hold_acknowledgements(messages: list[Message], **_: bool) -> None:
            for message in messages:
                is_late = message.kind is MessageKind.APPEND_RESPONSE
                held.append(message) if is_late else send([message])

        behind.peers.send = hold_acknowledgements
        write()
        leader.loop.run(lambda: leader.node.peer_events.unreachable(behind.id))
        script.until(lambda: counts["snapshot sent"] == before + 1)
        behind.peers.send = send
        behind.loop.run(lambda: send(held))
        script.run(0.2)
        script.put(leader, b"k")
        script.run(pause)
        script.world.network.cut([leader.id], [behind.id])
        write()
        leader.loop.run(lambda: leader.node.peer_events.unreachable(behind.id))
        script.reconnect()
        script.until(lambda: behind.node.store.revision == leader.node.store.revision)
        assert counts["snapshot sent"] == before + sent


def test_a_member_waiting_for_a_snapshot_logs_no_hint_about_wrong_peer_urls(caplog) -> None:
    with Script(snapshot_count=5, snapshot_catchup=0, snapshot_seconds=10.0) as script:
        leader, behind = script.leader, script.followers[0]
        behind.crash()
        for _ in range(30):
            script.put(leader, b"k")
        script.run(60.0)
        behind.start()
        with caplog.at_level("WARNING", "pykvd"):
            script.run(9.0)
        late = [each for each in caplog.records if "failed to publish" in each.getMessage()]
        assert late
        assert not any("--listen-peer-urls" in str(vars(each)) for each in late)
        script.run(60.0)
        assert behind.serving
