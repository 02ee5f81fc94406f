"""How long a stop waits for the archive, and what it says then."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from pykvd.cluster.archiver import upload_deadline
from pykvd.cluster.archiver.upload_deadline import SLOWEST_UPLOAD, STALL_S, STOP_S, UploadDeadline
from pykvd.store.archive import StoreError
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.names import Name
from tests.harness import eventually
from tests.simulation.simulator.loop import ProcessLoop, Scheduler
from tests.unit.store.archive.archived import HOUR, put, whole
from tests.unit.store.archive.cluster import Member, MemoryStore


@pytest.mark.parametrize(
    ("progress_s", "uploading", "ends"),
    [
        (0, 0, [STALL_S, 2 * STALL_S]),
        (20, 0, [20 + STALL_S, 20 + 2 * STALL_S]),
        (0, 10 * SLOWEST_UPLOAD, [10 + STALL_S, 20 + 2 * STALL_S]),
        (100, 0, [STOP_S, STOP_S]),
    ],
)
def test_shutdown_waits_for_archive_uploads_while_they_progress_up_to_a_total_timeout(
    progress_s, uploading, ends
):
    scheduler, found = Scheduler(), []
    archive = SimpleNamespace(progress=0, uploading_bytes=uploading)
    for second in range(0, progress_s + 1, 4):
        scheduler.at(second, lambda: setattr(archive, "progress", scheduler.now))

    async def wait_twice():
        limit = UploadDeadline(archive)
        for _ in ends:
            with pytest.raises(TimeoutError):
                async with limit.while_progressing():
                    await asyncio.Future()
            found.append(scheduler.now)

    loop = ProcessLoop(scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
    loop.run(lambda: loop.create_task(wait_twice()))
    scheduler.run(100)
    loop.kill()
    assert found == pytest.approx(ends, abs=1)


class Hanging(MemoryStore):
    """Deletions and snapshots wait for `answers`."""

    def __init__(self):
        super().__init__()
        self.answers = threading.Event()
        self.answers.set()

    def write(self, path, pieces):
        pieces = [*pieces]
        if "snapshot" in path:
            self.answers.wait()
        return super().write(path, pieces)

    def delete(self, paths):
        self.answers.wait()
        return super().delete(paths)


@pytest.fixture
async def member(tmp_path, monkeypatch):
    monkeypatch.setattr(upload_deadline, "STALL_S", 60)
    async with Member(tmp_path / "member", Hanging()) as member:
        yield member
        member.store.answers.set()


@pytest.mark.parametrize("hangs", ["deletion", "snapshot"])
async def test_the_final_log_at_shutdown_does_not_wait_for_a_hung_snapshot_or_deletion(
    member, hangs, monkeypatch
):
    store = member.store
    member.archiver.stop()
    store.answers.clear()
    if hangs == "deletion":
        timeline = Name.parse(store.paths("snapshot")[0]).timeline
        link = Link(LinkKind("postponed"), 0, timeline.number, (0, 0), 1)
        member.archive.write_link(link, timeline)
    else:
        member.skip(HOUR)
    await put(member, 1)
    member.hand_over()
    await asyncio.sleep(0)  # it has begun to list
    stop = asyncio.create_task(member.archiver.finish())
    await eventually(lambda: member.archiver.state.objects)
    assert whole(store) == (1, 2)
    if hangs == "snapshot":
        await eventually(lambda: member.archive.uploading_bytes)
    monkeypatch.setattr(upload_deadline, "STALL_S", 0)
    assert await stop == ""


@pytest.mark.parametrize(
    ("writes", "has_listed", "said"), [(0, True, ""), (1, True, "gone"), (1, False, "gone")]
)
async def test_shutdown_reports_why_pending_changes_could_not_be_archived(
    member, writes, has_listed, said
):
    member.store.failure = StoreError("gone")
    if not has_listed:
        member.hand_over()
    await put(member, writes)
    assert await member.archiver.finish() == said
