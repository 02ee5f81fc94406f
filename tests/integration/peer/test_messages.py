"""Raft messages between members: order, batches, reconnection, refusals, bounds."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from pykvd.cluster.peer import batching
from pykvd.raft import Link, Message, MessageKind
from tests.harness import eventually, free_port
from tests.integration.peer.harness import (
    QUICK,
    Builder,
    Station,
    append,
    connected,
    introduce,
    snapshot_message,
)
from tests.integration.peer.proxy import Proxy

if TYPE_CHECKING:
    from pathlib import Path


async def test_all_pairs_exchange_batches_in_order(stations: list[Station]) -> None:
    await connected(*stations)
    for number in range(1, 201):
        for one in stations:
            others = [other for other in stations if other is not one]
            one.network.send([append(other.id, one.id, number, bytes(number)) for other in others])
        if number % 7 == 0:
            await asyncio.sleep(0)
    for one in stations:
        await eventually(lambda one=one: len(one.handler.messages) == 400, "all messages")  # type: ignore[misc]
        for other in stations:
            if other is not one:
                mine = [m for m in one.handler.messages if m.sender == other.id]
                assert mine == [append(one.id, other.id, n, bytes(n)) for n in range(1, 201)]


async def test_a_stopped_peers_link_is_reported_as_down_and_then_as_refused(build: Builder) -> None:
    one, two = await build(1), await build(2)
    introduce(one, two)
    await connected(one, two)
    await two.stop()
    await eventually(lambda: Link.REFUSED in one.handler.links, "the refusal")
    assert one.handler.links[:2] == [Link.UP, Link.DOWN]


async def test_a_peer_refusing_dials_but_still_connected_inbound_is_reported_down_not_refused(
    build: Builder,
) -> None:
    one, two = await build(1), await build(2)
    async with Proxy(two.port) as proxy:
        one.network.set_peer(2, [proxy.url])
        two.network.set_peer(1, [one.url])
        await connected(one, two)
    await eventually(lambda: len(one.handler.links) > 3, "further attempts")
    assert set(one.handler.links[1:]) == {Link.DOWN}


async def test_messages_sent_in_one_event_loop_iteration_form_one_batch(
    stations: list[Station],
) -> None:
    one, two, _ = stations
    await connected(*stations)
    sent = [append(2, 1, number) for number in range(1, 6)]
    one.network.send(sent[:2])
    one.network.send(sent[2:])
    await eventually(lambda: bool(two.handler.batches), "the batch")
    assert two.handler.batches == [sent]
    assert one.network.statistics().peers[2].batches_sent == 1


async def test_a_commit_index_message_is_piggybacked_on_the_next_append_or_sent_soon_alone(
    stations: list[Station],
) -> None:
    """Alone it is still sent soon: sooner if a caller waits, and at once on request."""
    one, two, _ = stations
    await connected(*stations)
    commit = replace(append(2, 1, 1), kind=MessageKind.COMMIT, entries=())
    one.network.send([commit])
    one.network.send([append(2, 1, 1)])
    await eventually(lambda: bool(two.handler.batches), "the append")
    one.network.send([commit])
    await eventually(lambda: len(two.handler.batches) == 2, "the commit index")
    one.network.send([commit])
    one.network.flush_now(2)
    one.network.flush_now(99)
    await asyncio.sleep(0)
    assert one.network.statistics().peers[2].batches_sent == 3
    one.network.send([commit], at_once=True, partner=2)
    assert one.network.statistics().peers[2].batches_sent == 4
    await eventually(lambda: len(two.handler.batches) == 4, "all")
    assert two.handler.batches == [[append(2, 1, 1)], [commit], [commit], [commit]]


@pytest.mark.quick
async def test_an_append_to_a_follower_not_needed_for_quorum_is_delayed_and_batched_with_the_next(
    stations: list[Station], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two, three = stations
    await connected(*stations)
    with monkeypatch.context() as patch:
        patch.setattr(batching, "DELAY_S", 600.0)
        one.network.send([append(2, 1, 1), append(3, 1, 1)], at_once=True, partner=2)
        await eventually(lambda: bool(two.handler.messages), "the partner's append")
        assert one.network.statistics().peers[3].batches_sent == 0
        one.network.send([append(3, 1, 2)], at_once=True, partner=3)
    one.network.send([append(2, 1, 2)], at_once=True, partner=3)
    await eventually(lambda: len(two.handler.messages) == 2, "an append that nothing follows")
    await eventually(lambda: bool(three.handler.batches), "the other appends")
    assert three.handler.batches == [[append(3, 1, 1), append(3, 1, 2)]]


async def test_an_append_to_a_follower_not_needed_for_quorum_is_batched_with_the_commit_message(
    stations: list[Station], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, _, three = stations
    await connected(*stations)
    monkeypatch.setattr(batching, "DELAY_S", 600.0)
    sent = [append(3, 1, 1), replace(append(3, 1, 1), kind=MessageKind.COMMIT, entries=())]
    for message in sent:
        one.network.send([message], at_once=True, partner=2)
        await asyncio.sleep(0)
    await eventually(lambda: bool(three.handler.batches), "both messages")
    assert three.handler.batches == [sent]


async def test_a_commit_index_message_is_held_for_the_next_append_only_if_appends_are_frequent(
    stations: list[Station], monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two, _ = stations
    await connected(*stations)
    monkeypatch.setattr(batching, "DELAY_S", 600.0)
    entries = [append(2, 1, index) for index in (1, 2, 3)]
    commit = replace(entries[0], kind=MessageKind.COMMIT, entries=())
    for sent in (entries[0], commit, entries[1]):
        one.network.send([sent])
        await eventually(lambda sent=sent: two.handler.messages[-1:] == [sent], "the message")
    one.network.send([commit])
    two.network.send([append(1, 2, 1)])
    await eventually(lambda: bool(one.handler.messages), "a later message")
    one.network.send([entries[2]])
    await eventually(lambda: entries[2] in two.handler.messages, "the append")
    assert two.handler.messages == [entries[0], commit, *entries[1:]]


async def test_a_message_sent_while_the_peer_is_being_dialled_is_delivered(build: Builder) -> None:
    one, two = await build(1), await build(2)
    introduce(one, two)
    one.network.send([append(2, 1, 1)])
    await eventually(lambda: bool(two.handler.messages), "the message")
    assert one.handler.lost == []


async def test_a_raft_message_larger_than_all_flow_control_windows_is_delivered(
    stations: list[Station],
) -> None:
    one, two, _ = stations
    await connected(*stations)
    big = append(2, 1, 1, bytes(range(256)) * (4 << 12) * 5)  # 20 MiB
    one.network.send([big, append(2, 1, 2)])
    await eventually(lambda: len(two.handler.messages) == 2, "both messages")
    assert two.handler.messages == [big, append(2, 1, 2)]


async def test_a_restarted_peer_is_reported_lost_and_then_reconnected(
    stations: list[Station],
) -> None:
    one, two, _ = stations
    await connected(*stations)
    await two.stop()
    await eventually(lambda: one.network.connected_since(2) is None, "the loss")
    assert 2 in one.handler.lost
    one.handler.lost.clear()
    one.network.send([append(2, 1, 1)])
    await eventually(lambda: 2 in one.handler.lost, "the report")
    two.handler.batches.clear()
    await two.start()
    await eventually(lambda: one.network.connected_since(2) is not None, "the return")
    one.network.send([append(2, 1, 2)])
    await eventually(lambda: append(2, 1, 2) in two.handler.messages, "the message")
    assert one.network.statistics().peers[2].connections == 2


async def test_a_restarted_peer_is_redialled_without_backoff_once_it_connects(
    build: Builder,
) -> None:
    """Not only after the longest pause."""
    patient = replace(QUICK, backoff_min=60.0, backoff_max=60.0)
    one, two = await build(1, limits=patient), await build(2)
    await two.stop()
    one.network.set_peer(2, [two.url])
    await eventually(lambda: bool(one.network.statistics().peers[2].error), "the first failure")
    await two.start()
    introduce(two)
    two.network.set_peer(1, [one.url])
    await connected(one, two)


async def test_a_peer_whose_urls_changed_is_reached_at_its_new_address(
    stations: list[Station],
) -> None:
    one, two, _ = stations
    await connected(*stations)
    await two.stop()
    two.port = free_port()
    await two.start()
    one.network.set_peer(2, ["http://127.0.0.1:1", two.url])
    await eventually(lambda: one.network.connected_since(2) is not None, "the new address")


async def test_dialling_a_peer_that_never_responds_fails_with_an_error(
    stations: list[Station],
) -> None:
    one, _, _ = stations
    silent = socket.create_server(("127.0.0.1", 0))
    port = silent.getsockname()[1]
    one.network.set_peer(9, [f"http://127.0.0.1:{port}"])
    await eventually(lambda: bool(one.network.statistics().peers[9].error), "the failure")
    assert one.network.connected_since(9) is None
    silent.close()


async def test_a_connection_that_went_silent_is_replaced(build: Builder) -> None:
    """Half open: no byte comes back, and nothing says that the peer is gone."""
    one, two = await build(1), await build(2)
    introduce(one, two)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await eventually(lambda: proxy.connections == 1, "the proxy to be used")
        await connected(one, two)
        one.handler.lost.clear()
        proxy.freeze()
        await eventually(lambda: 2 in one.handler.lost, "the loss")
        await eventually(lambda: proxy.connections == 2, "another connection")
        await connected(one, two)


async def test_dropped_connections_are_reported_and_never_reorder_or_duplicate_messages(
    build: Builder,
) -> None:
    one, two = await build(1), await build(2)
    introduce(one, two)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await eventually(lambda: proxy.connections == 1, "the proxy to be used")
        await connected(one, two)
        one.handler.lost.clear()
        number = 0
        while proxy.connections < 6:
            number += 1
            one.network.send([append(2, 1, number, bytes(3000))])
            if proxy.cut_after is None:
                proxy.cut_after = proxy.passed + 500_000
            await asyncio.sleep(0)
        proxy.cut_after = None
        await connected(one, two)
        one.network.send([append(2, 1, number + 1)])
        await eventually(lambda: append(2, 1, number + 1) in two.handler.messages, "the last one")
    indexes = [message.entries[0].index for message in two.handler.messages]
    assert indexes == sorted(set(indexes))
    assert len(one.handler.lost) >= 5


@pytest.mark.parametrize(
    ("cluster_id", "known_as", "text"),
    [
        (0xBAD, 2, "etcdserver: cluster ID mismatch"),
        (0xC0FFEE, 5, "etcdserver: member ID mismatch: this is 2, not 5"),
    ],
)
async def test_a_connection_with_the_wrong_cluster_or_member_id_is_refused(
    build: Builder, cluster_id: int, known_as: int, text: str
) -> None:
    one, two = await build(1, cluster_id=cluster_id), await build(2)
    two.network.set_peer(1, [one.url])
    one.network.set_peer(known_as, [two.url])
    await eventually(
        lambda: one.network.statistics().peers[known_as].rejected == text, "the refusal"
    )
    assert one.network.connected_since(known_as) is None
    assert two.handler.batches == []


async def test_a_removed_member_learns_of_its_removal_at_once_and_after_a_restart(
    stations: list[Station],
) -> None:
    one, two, three = stations
    await connected(*stations)
    two.network.removed.add(1)
    two.network.remove_peer(1)
    await eventually(lambda: one.handler.removed == 1, "the news")
    assert "permanently removed" in one.network.statistics().peers[2].rejected
    three.network.removed.add(1)
    one.network.send([append(3, 1, 1)])
    await eventually(
        lambda: "removed" in one.network.statistics().peers[3].rejected, "the second news"
    )
    assert one.handler.removed == 1
    assert three.handler.messages == []
    await one.stop()
    await one.start()
    one.network.set_peer(2, [two.url])
    await eventually(lambda: one.handler.removed == 2, "the refusal on return")


async def test_a_removed_member_learns_of_its_removal_from_a_new_member_at_a_known_peer_url(
    build: Builder,
) -> None:
    removed, successor = await build(1), await build(5)
    successor.network.removed.update((1, 2))
    removed.network.set_peer(2, [successor.url])
    await eventually(lambda: removed.handler.removed == 1, "the news")


async def test_a_member_accepts_that_it_was_removed_only_from_a_peer_url_in_its_member_list(
    build: Builder,
) -> None:
    one, original, clone = await build(1), await build(3), await build(2)
    one.network.set_peer(1, [one.url])
    one.network.set_peer(2, [original.url])
    one.network.hint(2, [clone.url])
    await eventually(lambda: one.network.connected_since(2), "the connection to the clone")
    clone.network.removed.add(1)
    clone.network.remove_peer(1)
    await eventually(lambda: "removed" in one.network.statistics().peers[2].rejected, "its word")
    assert not one.handler.removed
    one.network.set_peer(2, [clone.url])
    await eventually(lambda: one.handler.removed == 1, "the news")


async def test_a_lagging_member_can_respond_to_a_leader_missing_from_its_member_list(
    build: Builder,
) -> None:
    """A member that lags behind must be able to hear a leader that joined meanwhile."""
    behind, leader = await build(1), await build(2)
    leader.network.set_peer(2, [leader.url])
    leader.network.set_peer(1, [behind.url])
    answer = Message(MessageKind.APPEND_RESPONSE, 2, 1, term=1, index=1)
    behind.handler.on_receive = lambda messages: behind.network.send([answer])
    leader.network.send([append(1, 2, 1)])
    await eventually(lambda: leader.handler.messages == [answer], "the answer")
    leader.network.remove_peer(1)
    await eventually(lambda: not behind.network.statistics().peers, "the stranger to be forgotten")


async def test_a_peer_connection_from_an_unknown_member_that_advertises_no_urls_is_refused(
    build: Builder,
) -> None:
    one, two = await build(1), await build(2)
    one.network.set_peer(2, [two.url])
    refused = "etcdserver: unknown member 1"
    await eventually(lambda: one.network.statistics().peers[2].rejected == refused, "the refusal")


async def test_the_send_queue_for_a_peer_that_stops_reading_stays_within_its_byte_limit(
    build: Builder,
) -> None:
    """Repeated messages are dropped, others kept, and Raft hears of it."""
    tight = replace(QUICK, queue_bytes=1 << 20, keepalive_interval=5.0, keepalive_timeout=20.0)
    one, two = await build(1, limits=tight), await build(2)
    two.network.set_peer(1, [one.url])
    one.network.set_peer(2, [two.url])
    await connected(one, two)
    for protocol in list(two.server._protocols):
        protocol._transport.pause_reading()
    vote = Message(MessageKind.VOTE, 2, 1, term=9)
    number = 0
    while not one.network.statistics().peers[2].messages_dropped:
        number += 1
        one.network.send([append(2, 1, number, bytes(100_000))])
        if one.network.statistics().peers[2].queued_messages == 1:
            one.network.send([vote])
        await asyncio.sleep(0)
        assert number < 1000
    statistics = one.network.statistics().peers[2]
    assert statistics.queued_bytes <= 1 << 20
    assert 2 in one.handler.lost
    for protocol in list(two.server._protocols):
        protocol._transport.resume_reading()
    await eventually(lambda: vote in two.handler.messages, "the vote")


async def test_raft_messages_are_delivered_over_unix_sockets(
    build: Builder, tmp_path: Path
) -> None:
    one, two = await build(1), await build(2)
    await two.server.listen_unix(str(tmp_path / "peer.sock"))
    two.network.set_peer(1, [one.url])
    one.network.set_peer(2, [f"unix://{tmp_path}/peer.sock"])
    one.network.send([append(2, 1, 1)])
    await eventually(lambda: bool(two.handler.messages), "the message")


async def test_an_https_peer_url_is_refused_if_tls_is_not_configured(
    stations: list[Station],
) -> None:
    one = stations[0]
    one.network.set_peer(7, ["https://127.0.0.1:2380"])
    text = "needs TLS, which is not configured"
    await eventually(lambda: text in one.network.statistics().peers[7].error, "the reason")


async def test_sending_a_snapshot_as_an_ordinary_message_raises(stations: list[Station]) -> None:
    with pytest.raises(ValueError, match="SNAPSHOT"):
        stations[0].network.send([snapshot_message(2, 1)])
