"""The whole read of a snapshot before pruning holds nothing up, and ends with the server."""

import asyncio
import threading

import pytest

from pykvd.cluster.archiver import archive_check, pruner, upload_deadline
from pykvd.store.archive import DeniedError, StoreError, container
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive
from tests.harness import eventually
from tests.unit.store.archive.archived import HOUR, put
from tests.unit.store.archive.cluster import Member, MemoryStore

NOT_REMOVED = "could not remove old backups before the stop"


class SlowDownloads(MemoryStore):
    """The last bytes of each snapshot wait for `answers`."""

    def __init__(self):
        super().__init__()
        self.answers = threading.Event()
        #: The downloads that wait or go on, and the number of those that were read to their end.
        self.open = []
        self.completed = 0
        #: The number of further downloads that do not wait.
        self.quick = 0
        self.begun = []

    def read(self, path):
        (data,) = super().read(path)
        if "-snapshot-" not in path:
            yield data
            return
        self.begun.append(path)
        yield data[:-2]
        if self.quick:
            self.quick -= 1
            yield data[-2:]
            return
        self.open.append(path)
        try:
            self.answers.wait()
            yield data[-2:-1]
            yield data[-1:]
            self.completed += 1
        finally:
            self.open.remove(path)


async def take_snapshot(member):
    before = {*member.store.paths("snapshot")}
    await put(member, 1)
    member.skip(HOUR)
    await eventually(lambda: {*member.store.paths("snapshot")} - before)
    await member.archived()


@pytest.fixture(params=["directory", "bucket"])
async def reading(request, tmp_path, monkeypatch):
    """A leader whose first snapshot has expired, and that is reading a later one."""
    monkeypatch.setattr(Archive, "is_remote", request.param == "bucket")
    monkeypatch.setattr(archive_check, "BYTES_MAX", 1)
    monkeypatch.setattr(container, "BLOCK_BYTES", 4096)
    monkeypatch.setattr(upload_deadline, "STALL_S", 600)
    monkeypatch.setattr(pruner, "STOP_READ_BYTES", 1)
    store = SlowDownloads()
    async with Member(tmp_path / "member", store, backup_keep="1800s") as member:
        for _ in range(2):
            await take_snapshot(member)
        await eventually(lambda: store.open)
        yield member
        store.answers.set()


async def stopping(member):
    """Begin a stop; return its task once it has only the pruning left to wait for."""
    end_long_reads, waits = pruner.Pruner.end_long_reads, asyncio.Event()

    def end_and_tell(self, **state):
        end_long_reads(self, **state)
        waits.set()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pruner.Pruner, "end_long_reads", end_and_tell)
        stop = asyncio.create_task(member.archiver.finish())
        await waits.wait()
    return stop


async def put_off(member):
    """Stop during the read."""
    store = member.store
    stop = await stopping(member)
    store.answers.set()
    await stop
    store.answers.clear()


async def resume(member):
    """Start again; return once the read has begun anew."""
    member.skip(60)
    member.hand_over()
    await eventually(lambda: member.store.open)


async def put_off_and_resume(member):
    await put_off(member)
    await resume(member)


async def test_uploads_and_checks_go_on_while_a_snapshot_is_read(reading):
    store = reading.store
    oldest = store.paths("snapshot")[0]
    await take_snapshot(reading)
    del store.objects[store.paths("snapshot")[-1]]
    reading.skip(2)
    await eventually(lambda: reading.archiver.state.failures)
    assert oldest in store.objects
    store.answers.set()
    await eventually(lambda: oldest not in store.objects)


async def test_a_stop_ends_the_read_and_leaves_the_pruning_to_the_next_start(reading):
    store = reading.store
    oldest = store.paths("snapshot")[0]
    stop = await stopping(reading)
    store.answers.set()
    assert await stop == ""
    await eventually(lambda: not store.open)
    assert (store.completed, oldest in store.objects) == (0, True)
    reading.skip(60)
    reading.hand_over()
    await eventually(lambda: oldest not in store.objects)


async def test_a_stop_without_grace_ends_the_read_and_deletes_nothing(reading):
    store = reading.store
    oldest = store.paths("snapshot")[0]
    reading.archiver.stop()
    store.answers.set()
    await eventually(lambda: not store.open)
    assert (store.completed, oldest in store.objects) == (0, True)


async def test_a_stop_waits_for_the_read_if_an_earlier_stop_has_put_the_pruning_off(reading):
    """Otherwise a job would begin the download at each start, and never prune."""
    store = reading.store
    oldest = store.paths("snapshot")[0]
    await put_off_and_resume(reading)
    stop = await stopping(reading)
    store.answers.set()
    await stop
    assert oldest not in store.objects


async def test_a_stop_waits_for_the_read_if_the_archive_is_full(reading):
    """It takes no note for the next start, and no backup until it is pruned."""
    store = reading.store
    oldest = store.paths("snapshot")[0]
    store.capacity = store.size
    await put(reading, 1)
    await eventually(lambda: reading.archiver.state.failures)
    stop = await stopping(reading)
    store.answers.set()
    await stop
    assert oldest not in store.objects


async def test_a_stop_waits_for_the_read_if_no_upload_has_worked_since_the_start(
    reading, monkeypatch
):
    """A job meets its bucket's limit, whose error does not say that the bucket is full."""

    def exceed(path, pieces):
        raise DeniedError("storage cap exceeded")

    store = reading.store
    oldest = store.paths("snapshot")[0]
    monkeypatch.setattr(store, "write", exceed)
    reading.hand_over()
    store.answers.set()
    await eventually(lambda: not store.open)
    await put(reading, 1)
    await eventually(lambda: reading.archiver.state.failures)
    await reading.archiver.finish()
    assert oldest not in store.objects


def refuse(*_):
    raise StoreError("connection reset")


async def restart_and_read_after_an_outage(member):
    """Have a new run begin the read, although it has archived no snapshot."""
    store = member.store
    member.hand_over()
    store.answers.set()
    await eventually(lambda: not store.open)
    store.answers.clear()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store, "write", refuse)
        await put(member, 1)
        await eventually(lambda: member.archiver.state.failures)
    member.skip(60)
    await eventually(lambda: store.open)
    await member.archived()


async def test_a_stop_ends_the_read_if_only_the_check_fails_since_the_start(reading, monkeypatch):
    store = reading.store
    await restart_and_read_after_an_outage(reading)
    monkeypatch.setattr(store, "list", refuse)
    reading.skip(2)
    await eventually(lambda: reading.archiver.state.error)
    stop = await stopping(reading)
    store.answers.set()
    await stop
    await eventually(lambda: not store.open)
    assert store.completed == 0


async def test_a_stop_waits_for_the_read_if_only_its_own_upload_is_refused(reading, monkeypatch):
    store = reading.store
    oldest = store.paths("snapshot")[0]
    await restart_and_read_after_an_outage(reading)
    # No regular upload may find the refusal first.
    monkeypatch.setattr(reading.archiver, "_lead", lambda: None)
    monkeypatch.setattr(store, "write", refuse)
    await put(reading, 1)
    stop = await stopping(reading)
    store.answers.set()
    await stop
    assert oldest not in store.objects


async def test_a_stop_ends_the_read_if_uploads_are_denied(reading, monkeypatch):
    """The operator restarts the server with other credentials, and no room is needed."""

    def deny(path, pieces):
        raise DeniedError("access denied")

    store = reading.store
    monkeypatch.setattr(store, "write", deny)
    await put(reading, 1)
    await eventually(lambda: reading.archiver.state.failures)
    stop = await stopping(reading)
    store.answers.set()
    await stop
    await eventually(lambda: not store.open)
    assert store.completed == 0


async def test_a_stop_waits_for_no_second_read_after_the_one_that_was_put_off(reading):
    store = reading.store
    await put_off_and_resume(reading)
    for _ in range(2):
        await take_snapshot(reading)
    stop = await stopping(reading)
    store.answers.set()
    await stop
    await eventually(lambda: not store.open)
    assert store.completed == 1


@pytest.mark.parametrize("is_full", [False, True])
async def test_a_stop_warns_if_its_time_ends_before_the_read(reading, is_full, monkeypatch, caplog):
    await put_off_and_resume(reading)
    snapshots = reading.store.paths("snapshot")
    if is_full:
        reading.store.capacity = reading.store.size
        await put(reading, 1)
        await eventually(lambda: reading.archiver.state.failures)
    monkeypatch.setattr(upload_deadline, "STOP_S", 0.5)
    await reading.archiver.finish()
    assert NOT_REMOVED in caplog.text
    reading.store.answers.set()
    await eventually(lambda: not reading.store.open)
    assert reading.store.paths("snapshot") == snapshots


async def stop_during_the_read(member):
    stop = await stopping(member)
    member.store.answers.set()
    await stop
    await eventually(lambda: not member.store.open)


async def test_a_job_keeps_its_last_good_snapshot_if_the_ends_of_later_ones_are_damaged(reading):
    store = reading.store
    await put_off(reading)
    last_good, *later = store.paths("snapshot")
    for each in later:
        store.objects[each] = store.objects[each][:-50] + bytes(50)
    await resume(reading)
    await stop_during_the_read(reading)
    assert last_good in store.objects


async def test_a_full_bucket_that_denies_reads_does_not_shrink_to_one_snapshot(
    tmp_path, monkeypatch
):
    """With write-only credentials nothing shows whether the newest snapshot is intact."""

    def deny(path):
        raise DeniedError("access denied")

    monkeypatch.setattr(Archive, "is_remote", True)
    store = MemoryStore()
    store.read = deny
    async with Member(tmp_path / "member", store, backup_keep="210m") as member:
        for _ in range(3):
            await take_snapshot(member)
        snapshots = store.paths("snapshot")
        store.capacity = 0
        member.skip(24 * HOUR)
        await eventually(lambda: snapshots[0] not in store.objects)
    assert store.paths("snapshot") == snapshots[1:]


async def test_two_restarts_do_not_delete_the_last_good_snapshot_of_a_held_pruning(reading):
    """An operator who reads the warning may well restart the server, and then once more."""
    store = reading.store
    await put_off(reading)
    last_good, *later = store.paths("snapshot")
    for each in later:
        store.damage(each)
    store.quick = 3
    reading.skip(60)
    reading.hand_over()
    await eventually(lambda: reading.archiver.state.pruning_held)
    store.quick = 0
    await take_snapshot(reading)
    store.damage(store.paths("snapshot")[-1])
    await put_off(reading)
    reading.skip(60)
    reading.hand_over()
    await reading.archived()
    await stop_during_the_read(reading)
    assert last_good in store.objects


@pytest.mark.parametrize("has_failed", [False, True])
async def test_a_stop_that_runs_out_of_time_is_quiet_if_no_pruning_runs(
    has_failed, tmp_path, monkeypatch, caplog
):
    async def hang(*_):
        await asyncio.Event().wait()

    def deny(paths):
        raise DeniedError("access denied")

    monkeypatch.setattr(upload_deadline, "STOP_S", 0.5)
    monkeypatch.setattr(pruner.Pruner, "postpone", hang)
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_keep="1800s") as member:
        if has_failed:
            store.delete = deny
            for _ in range(2):
                await take_snapshot(member)
            await eventually(lambda: "failed to remove old backups" in caplog.text)
        await member.archiver.finish()
    assert NOT_REMOVED not in caplog.text


async def test_a_large_snapshot_that_was_checked_during_its_upload_is_still_reported(
    tmp_path, monkeypatch
):
    def cut_and_wait(path, pieces):
        if "-snapshot-" not in path:
            return write(path, pieces)
        data = b"".join(pieces)
        write(path, [data[:-1]])
        acknowledges.wait()
        return len(data)

    def note(path):
        read.add(Name.parse(path))
        return download(path)

    monkeypatch.setattr(Archive, "is_remote", True)
    monkeypatch.setattr(archive_check, "BYTES_MAX", 1)
    monkeypatch.setattr(container, "BLOCK_BYTES", 4096)
    store, acknowledges, read = MemoryStore(), threading.Event(), set()
    write, download = store.write, store.read
    async with Member(tmp_path / "member", store) as member:
        store.write, store.read = cut_and_wait, note
        await put(member, 1)
        member.skip(HOUR)
        await eventually(lambda: len(store.paths("snapshot")) == 2)
        member.skip(2)
        await eventually(lambda: Name.parse(store.paths("snapshot")[-1]) in read)
        store.write = write
        acknowledges.set()
        await eventually(lambda: member.archiver.state.failures)


async def test_a_bucket_keeps_the_snapshot_before_one_that_was_cut_after_its_upload(
    tmp_path, monkeypatch
):
    """The moments after the cut snapshot can then be restored only from the earlier one."""
    monkeypatch.setattr(Archive, "is_remote", True)
    monkeypatch.setattr(archive_check, "BYTES_MAX", 1)
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_keep="90m") as member:
        for _ in range(2):
            await take_snapshot(member)
        first, second, _ = store.paths("snapshot")
        store.objects[second] = store.objects[second][:-1]
        await take_snapshot(member)
        await eventually(lambda: member.archiver.state.pruning_held or first not in store.objects)
        assert first in store.objects


@pytest.fixture
async def full_and_damaged(tmp_path, monkeypatch):
    """A leader whose bucket is full, and whose newest snapshot is damaged."""
    monkeypatch.setattr(Archive, "is_remote", True)
    monkeypatch.setattr(archive_check, "BYTES_MAX", 1)
    monkeypatch.setattr(container, "BLOCK_BYTES", 4096)
    monkeypatch.setattr(upload_deadline, "STALL_S", 600)
    store = SlowDownloads()
    async with Member(tmp_path / "member", store, backup_keep="210m") as member:
        for _ in range(3):
            await take_snapshot(member)
        store.objects[store.paths("snapshot")[-1]] = b""
        store.capacity = 0
        yield member
        store.answers.set()


@pytest.mark.parametrize("is_base_intact", [True, False])
async def test_a_stop_reads_on_beside_a_damaged_snapshot_if_the_archive_is_full(
    full_and_damaged, is_base_intact
):
    """No backup fits until it is pruned, and only a whole read allows that."""
    store = full_and_damaged.store
    *older, base, newest = store.paths("snapshot")
    if not is_base_intact:
        store.damage(base)
    full_and_damaged.skip(24 * HOUR)
    await eventually(lambda: store.open and full_and_damaged.archiver._pruner._is_unfinished)
    await stop_during_the_read(full_and_damaged)
    kept = [] if is_base_intact else older[-1:]
    assert store.paths("snapshot") == [*kept, base, newest]


async def test_a_stop_whose_time_ends_beside_a_damaged_snapshot_names_it(
    full_and_damaged, monkeypatch, caplog
):
    store = full_and_damaged.store
    snapshots = store.paths("snapshot")
    store.quick = 1  # the read that finds the damage
    full_and_damaged.skip(24 * HOUR)
    await eventually(lambda: snapshots[-2] in store.open)
    monkeypatch.setattr(upload_deadline, "STOP_S", 0.5)
    await full_and_damaged.archiver.finish()
    (warning,) = (each for each in caplog.messages if NOT_REMOVED in each)
    assert snapshots[-1].rpartition("/")[2] in warning
    assert store.paths("snapshot") == snapshots
