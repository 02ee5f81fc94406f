"""Snapshots: cuts resume, damage is detected, bounds hold."""

from __future__ import annotations

import asyncio
import errno
import os
import random
import shutil
import sys
import threading
from dataclasses import replace
from functools import cache
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from pykvd.cluster.peer import snapshot_compression, snapshot_receiver, snapshot_sender, wire
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.common import pacing
from pykvd.common.optional import import_zstd, warn_once
from pykvd.store.mvcc.backend import spool
from tests.harness import eventually
from tests.integration.peer.harness import (
    QUICK,
    Builder,
    Station,
    connected,
    introduce,
    snapshot_message,
)
from tests.integration.peer.proxy import Proxy

if TYPE_CHECKING:
    from pathlib import Path


MIB = 1 << 20


@pytest.fixture
async def pair(build: Builder) -> tuple[Station, Station]:
    """A sender (1) and a receiver (2)."""
    one, two = await build(1), await build(2)
    introduce(one, two)
    return one, two


def make_file(tmp_path: Path, size: int) -> tuple[Path, bytes]:
    path = tmp_path / "state.db"
    data = random.Random(size).randbytes(size)
    path.write_bytes(data)
    return path, data


@pytest.mark.parametrize("size", [0, 1, QUICK.chunk_bytes, 3 * QUICK.chunk_bytes + 1])
async def test_a_sent_snapshot_arrives_intact_and_leaves_no_scratch_file(
    pair: tuple[Station, Station], tmp_path: Path, size: int
) -> None:
    one, two = pair
    path, data = make_file(tmp_path, size)
    message = snapshot_message(2, 1)
    await one.network.send_snapshot(message, path)
    assert one.handler.sent == [(2, True)]
    assert two.handler.snapshots == [(message, data)]
    assert two.scratch_files == []
    assert one.network.statistics().peers[2].snapshot_size == 0


async def test_a_member_that_has_moved_receives_its_snapshot_at_the_new_address(
    build: Builder, tmp_path: Path
) -> None:
    """It has its new URL recorded only after it has caught up."""
    one, two = await build(1), await build(2)
    one.network.set_peer(2, [f"unix://{tmp_path}/gone"])
    two.network.advertise([two.url])
    two.network.set_peer(1, [one.url])
    await eventually(lambda: one.network.connected_since(2) is not None, "the connection")
    path, data = make_file(tmp_path, 100)
    await one.network.send_snapshot(snapshot_message(2, 1), path)
    assert [received for _, received in two.handler.snapshots] == [data]


async def test_an_incoming_snapshot_file_is_fsynced_incrementally(
    pair: tuple[Station, Station], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []
    step = 2 * QUICK.chunk_bytes
    monkeypatch.setattr(pacing, "SLICE_BYTES_MIN", step)
    monkeypatch.setattr(pacing, "SLICE_BYTES_MAX", step)
    monkeypatch.setattr(pacing, "sync_data", lambda fd: sizes.append(os.fstat(fd).st_size))
    await pair[0].network.send_snapshot(
        snapshot_message(2, 1), make_file(tmp_path, 3 * step + 1)[0]
    )
    assert sizes == [step, 2 * step, 3 * step]


@pytest.mark.long
async def test_a_50_mib_transfer_resumes_after_a_dropped_connection(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, data = make_file(tmp_path, 50 * MIB)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await eventually(lambda: one.network.connected_since(2) is not None, "the connection")
        proxy.cut_after = 25 * MIB
        await one.network.send_snapshot(snapshot_message(2, 1), path)
        assert proxy.connections >= 3  # messages, and the snapshot twice
        # Sent again is only what was in flight: a window, 16 queued chunks and 8 in hand.
        assert proxy.passed < 50 * MIB + QUICK.stream_window_bytes + 25 * QUICK.chunk_bytes
    assert one.handler.sent == [(2, True)]
    assert [received == data for _, received in two.handler.snapshots] == [True]


async def test_a_restarted_receiver_resumes_from_its_partial_file(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, data = make_file(tmp_path, 20 * MIB)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await eventually(lambda: one.network.connected_since(2) is not None, "the connection")
        sending = asyncio.ensure_future(one.network.send_snapshot(snapshot_message(2, 1), path))
        await eventually(lambda: one.network.statistics().peers[2].snapshot_sent, "a part of it")
        await two.stop()
        kept = sum(file.stat().st_size for file in two.scratch_files)
        assert kept > MIB
        proxy.cut()
        proxy.passed = 0
        await two.start()
        two.network.set_peer(1, [one.url])
        await sending
        assert proxy.passed < 20 * MIB - kept + QUICK.chunk_bytes
    assert one.handler.sent == [(2, True)]
    assert [received == data for _, received in two.handler.snapshots] == [True]


async def test_stopping_the_receiver_while_it_opens_the_snapshot_file_leaks_no_descriptor(
    pair: tuple[Station, Station], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The fixture finds the open file."""
    one, two = pair
    path, _ = make_file(tmp_path, MIB)
    opening, go_on = threading.Event(), threading.Event()

    def slowly(folder: Path) -> object:
        opening.set()
        go_on.wait(30)
        return usage(folder)

    usage = shutil.disk_usage
    monkeypatch.setattr(shutil, "disk_usage", slowly)
    sending = asyncio.ensure_future(one.network.send_snapshot(snapshot_message(2, 1), path))
    await eventually(opening.is_set, "the receiver")
    stopping = asyncio.ensure_future(two.stop())
    assert not (await asyncio.wait([stopping], timeout=0.1))[0]
    go_on.set()
    await stopping
    monkeypatch.undo()
    await two.start()
    await sending


async def test_a_snapshot_with_a_chunk_corrupted_in_transit_still_arrives_intact(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, data = make_file(tmp_path, 3 * MIB)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await eventually(lambda: one.network.connected_since(2) is not None, "the connection")
        # In the payload of some frame: the checksum, not HTTP/2, must find it.
        proxy.damage_at = proxy.passed + MIB + 5000
        await one.network.send_snapshot(snapshot_message(2, 1), path)
        assert proxy.damage_at is None
    assert one.handler.sent == [(2, True)]
    assert [received == data for _, received in two.handler.snapshots] == [True]


async def test_a_corrupt_partial_file_is_detected_and_the_snapshot_sent_again(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    """After a crash the tail of the partial file may be anything."""
    one, two = pair
    path, data = make_file(tmp_path, 2 * MIB)
    partial = await _leave_partial(one, two, path)
    partial.write_bytes(bytes(MIB))
    await one.network.send_snapshot(snapshot_message(2, 1), path)
    assert one.handler.sent[-1] == (2, True)
    assert [received == data for _, received in two.handler.snapshots] == [True]
    assert two.scratch_files == []


async def _leave_partial(one: Station, two: Station, path: Path) -> Path:
    """Cut a transfer short, and give it up."""
    async with Proxy(two.port) as proxy:
        proxy.cut_after = MIB
        hasty = Station(1, path.parent / "hasty", limits=replace(QUICK, snapshot_attempts=1))
        await hasty.start()
        hasty.network.remove_peer(2)  # an open connection would stay
        hasty.network.set_peer(2, [proxy.url])
        await eventually(lambda: hasty.network.connected_since(2) is not None, "the connection")
        await hasty.network.send_snapshot(snapshot_message(2, 1), path)
        assert hasty.handler.sent == [(2, False)]
        await hasty.stop()
    (partial,) = two.scratch_files
    return partial


async def test_receiving_a_newer_snapshot_deletes_the_partial_file_of_an_older_transfer(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, _ = make_file(tmp_path, 2 * MIB)
    partial = await _leave_partial(one, two, path)
    two.handler.install_gate = asyncio.Event()
    newer = asyncio.ensure_future(one.network.send_snapshot(snapshot_message(2, 1, 8), path))
    await eventually(lambda: two.scratch_files not in ([], [partial]), "the newer one")
    assert partial not in two.scratch_files
    two.handler.install_gate.set()
    await newer


async def test_a_member_that_caught_up_without_the_snapshot_deletes_its_partial_file(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, _ = make_file(tmp_path, 2 * MIB)
    await _leave_partial(one, two, path)
    async with asyncio.timeout(60):
        while two.scratch_files:
            # The receiver may not have noticed yet that the connection is gone.
            await two.network.caught_up()
            await asyncio.sleep(0.01)


async def test_a_connection_lost_during_installation_installs_the_snapshot_only_once(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    """Nor is the file sent twice: the next attempt waits for the installation."""
    one, two = pair
    path, data = make_file(tmp_path, MIB)
    two.handler.install_gate = asyncio.Event()
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await connected(one, two)
        sending = asyncio.ensure_future(one.network.send_snapshot(snapshot_message(2, 1), path))
        await eventually(lambda: two.network._receiver._installing is not None, "the installation")
        proxy.cut()
        await eventually(
            lambda: one.network.statistics().peers[2].snapshot_sent == MIB, "the receiver's word"
        )
        two.handler.install_gate.set()
        await sending
    assert one.handler.sent == [(2, True)]
    assert [received == data for _, received in two.handler.snapshots] == [True]


async def test_removing_a_peer_aborts_the_snapshot_transfer_to_it_and_reports_failure(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, _ = make_file(tmp_path, 40 * MIB)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await eventually(lambda: proxy.connections > 0, "the proxy to be used")
        sending = asyncio.ensure_future(one.network.send_snapshot(snapshot_message(2, 1), path))
        await eventually(lambda: proxy.passed > MIB, "the beginning")
        one.network.remove_peer(2)
        await sending
    assert one.handler.sent == [(2, False)]
    assert two.handler.snapshots == []


async def test_stopping_the_receiver_after_a_disconnect_waits_for_its_pending_file_write(
    pair: tuple[Station, Station], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The number of a descriptor that is closed too early can be another file's."""
    one, two = pair
    path, data = make_file(tmp_path, 100)
    is_writing, may_write, pwrite = threading.Event(), threading.Event(), os.pwrite

    def slow_write(*arguments):
        is_writing.set()
        may_write.wait(60)
        return pwrite(*arguments)

    monkeypatch.setattr(os, "pwrite", slow_write)
    sending = asyncio.create_task(one.network.send_snapshot(snapshot_message(2, 1), path))
    await eventually(is_writing.is_set, "the write")
    sending.cancel()
    await asyncio.wait([sending])
    await eventually(
        lambda: any(task.cancelling() for task in asyncio.all_tasks()), "the receiver to notice"
    )
    stopping = asyncio.create_task(two.network.close())
    await asyncio.wait([stopping], timeout=0.1)
    may_write.set()
    await stopping
    assert [each.read_bytes() for each in two.scratch_files] == [data]


async def test_sending_an_oversized_or_unreadable_snapshot_reports_failure(
    build: Builder, tmp_path: Path
) -> None:
    one, two = await build(1), await build(2, limits=replace(QUICK, max_snapshot_bytes=MIB))
    introduce(one, two)
    path, _ = make_file(tmp_path, MIB + 1)
    await one.network.send_snapshot(snapshot_message(2, 1), path)
    await one.network.send_snapshot(snapshot_message(2, 1), tmp_path / "missing")
    await one.network.send_snapshot(snapshot_message(9, 1), path)
    assert one.handler.sent == [(2, False), (2, False), (9, False)]
    assert two.handler.snapshots == []
    assert two.scratch_files == []


async def test_a_snapshot_on_a_slow_link_is_zstd_compressed(
    pair: tuple[Station, Station], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = pair
    path, data = tmp_path / "state.db", b"a pod..." * (6 * MIB)
    path.write_bytes(data)
    monkeypatch.setattr(snapshot_receiver, "WAITING_SHARE", -1.0)
    packer = snapshot_compression.Packer()
    packer._spare = float("inf")
    packer.waited = lambda _: None
    monkeypatch.setattr(snapshot_sender, "Packer", lambda: packer)
    async with Proxy(two.port) as proxy:
        one.network.remove_peer(2)  # an open connection would stay
        one.network.set_peer(2, [proxy.url])
        await one.network.send_snapshot(snapshot_message(2, 1), path)
        # The receiver first reports after 4 MiB, and 16 more may be under way or prepared.
        assert proxy.passed < len(data) / 2
    assert [received == data for _, received in two.handler.snapshots] == [True]


async def test_a_snapshot_receiver_reports_the_growing_file_size_to_its_progress_callback(
    pair: tuple[Station, Station], tmp_path: Path
) -> None:
    one, two = pair
    path, _ = make_file(tmp_path, 2 * MIB)
    await _leave_partial(one, two, path)
    await one.network.send_snapshot(snapshot_message(2, 1), path)
    cut, whole = two.handler.arrivals
    sizes = [each.args[0] for each in whole.grown.call_args_list]
    assert (sorted(sizes), sizes[-1]) == (sizes, 2 * MIB)
    assert (cut.close.call_count, whole.close.call_count) == (1, 1)


def _offer(size: int) -> bytes:
    return wire.encode_offer(wire.Offer(bytes(16), size, snapshot_message(2, 1)))


@pytest.mark.parametrize(
    ("parts", "text"),
    [
        ([b"junk"], "peer: malformed part of a snapshot"),
        ([wire.encode_chunk(0, b"x")], "peer: a snapshot begins with its offer"),
        ([_offer(5), wire.encode_chunk(1, b"x")], "peer: chunk at 1 is misplaced"),
        ([_offer(5), wire.encode_chunk(0, b"123456")], "peer: chunk at 0 is misplaced"),
        ([_offer(5), wire.encode_chunk(0, b"12345")], "peer: snapshot ended early"),
        ([_offer(5), wire.encode_digest(bytes(4))], "peer: snapshot has 0 of 5 bytes"),
        (
            [_offer(5), wire.encode_chunk(0, b"12345"), wire.encode_digest(bytes(4))],
            "peer: snapshot does not match its digest",
        ),
        (
            [_offer(5), wire.encode_chunk(0, b"12345")[:-1] + b"6"],
            "peer: snapshot chunk at 0 is corrupt",
        ),
        ([_offer(5), _offer(5)], "peer: a snapshot has one offer"),
    ],
)
async def test_a_malformed_transfer_is_rejected_with_its_reason_and_installs_nothing(
    pair: tuple[Station, Station], parts: list[bytes], text: str
) -> None:
    _, two = pair
    channel = await PeerChannel.connect(two.url, QUICK)
    greeting = wire.Handshake(0xC0FFEE, 1, 2)
    call = channel.open(wire.SNAPSHOT, greeting.metadata())
    for part in parts:
        channel.send(call, part, last=part is parts[-1])
    await eventually(lambda: call.code is not None, "the status")
    assert call.text == text
    assert two.handler.snapshots == []
    await channel.wait_closed()


@pytest.mark.parametrize("lacking", ["sender", "receiver"])
async def test_snapshots_are_sent_uncompressed_with_a_warning_if_either_peer_lacks_zstd(
    build: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog, lacking: str
) -> None:
    one, two = await build(1), await build(2, limits=replace(QUICK, progress_bytes=1))
    introduce(one, two)
    path, data = tmp_path / "state.db", b"a pod..." * (4 * MIB)
    path.write_bytes(data)
    compress, pack = import_zstd().compress, snapshot_compression.Packer.pack

    def pack_with_spare_time(packer: snapshot_compression.Packer, chunk: bytes) -> bytes | None:
        if lacking == "receiver":
            return compress(chunk) if packer.receiver_waits else None
        packer.receiver_waits = True
        packer.waited(1)
        return pack(packer, chunk)

    monkeypatch.setattr(snapshot_compression.Packer, "pack", pack_with_spare_time)
    monkeypatch.setattr(snapshot_receiver, "WAITING_SHARE", -1.0)
    for name in ("backports.zstd", "compression.zstd"):
        monkeypatch.setitem(sys.modules, name, None)
    monkeypatch.setattr(
        snapshot_compression, "_zstd", cache(snapshot_compression._zstd.__wrapped__)
    )
    warn_once.cache_clear()
    await one.network.send_snapshot(snapshot_message(2, 1), path)
    assert [received == data for _, received in two.handler.snapshots] == [True]
    (line,) = (each for each in caplog.messages if "snapshot" in each and "received" not in each)
    assert line.startswith("snapshots cross slow links uncompressed")


@pytest.mark.parametrize("reason", ["no room", "Input/output error"])
async def test_both_ends_log_why_a_transfer_failed(
    pair: tuple[Station, Station], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog, reason
) -> None:
    def disk_usage(_path: Path) -> SimpleNamespace:
        if reason != "no room":
            raise OSError(errno.EIO, reason)
        return SimpleNamespace(free=0)

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    await pair[0].network.send_snapshot(snapshot_message(2, 1), make_file(tmp_path, 100)[0])
    for text in ("gave up sending a snapshot", "receiving a snapshot failed"):
        assert any(text in line and reason in line for line in caplog.messages)
    assert "Traceback" not in caplog.text


async def test_receiving_a_snapshot_on_a_full_disk_evicts_client_responses_buffered_on_disk(
    pair, tmp_path, monkeypatch
) -> None:
    spool.Spool(tmp_path, None, quota=0).take(chunk := spool.Chunk(bytes(100)))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    path, data = make_file(tmp_path, 100)
    await pair[0].network.send_snapshot(snapshot_message(2, 1), path)
    assert [received for _, received in pair[1].handler.snapshots] == [data]
    with pytest.raises(spool.EvictedError):
        chunk.read()
