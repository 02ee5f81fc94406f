"""`save_snapshot`, `restore_snapshot`, and results that do nothing until they are used."""

import asyncio
import gc
import gzip
import os
import re
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pykvd
from pykvd.backup import BUMP_REVISION, RestoreError, Target, restore_snapshot
from pykvd.client import errors, txn
from pykvd.client.services.snapshots import Checksum


@pytest.fixture(scope="module")
def server():
    with pykvd.serve() as server:
        with server.client() as client:
            client.put("k", "v")
            for number in range(5):  # more than one batch
                client.put(f"large/{number}", bytes(1 << 20))
        yield server


@pytest.fixture
def client(server):
    with pykvd.Client(server.endpoint) as client:
        yield client


@pytest.fixture(params=["blocking", "asyncio"])
def save(request, server, client):
    async def awaited(path, **options):
        async with pykvd.AsyncClient(server.endpoint) as other:
            return await other.maintenance.save_snapshot(path, **options)

    if request.param == "blocking":
        return client.maintenance.save_snapshot
    return lambda path, **options: asyncio.run(awaited(path, **options))


def value_in(data_dir):
    with pykvd.serve(data_dir=data_dir) as server, server.client() as client:
        return client.get_text("k"), client.put("other", "").revision


def test_a_saved_snapshot_is_private_and_can_be_restored(save, tmp_path):
    file = tmp_path / "backup.db"
    file.write_text("the last one")
    assert save(file) == file.stat().st_size
    assert (file.stat().st_mode & 0o777, os.listdir(tmp_path)) == (0o600, ["backup.db"])
    restore_snapshot(file, Target(data_dir=tmp_path / "new"))
    assert value_in(tmp_path / "new")[0] == "v"


def test_a_corrupt_snapshot_download_raises_and_keeps_the_previous_file(
    save, tmp_path, monkeypatch
):
    add = Checksum.add
    monkeypatch.setattr(Checksum, "add", lambda self, blob: add(self, b"?" + blob[1:]))
    (tmp_path / "backup.db").write_text("the last one")
    with pytest.raises(errors.DataLoss, match="expected sha256"):
        save(tmp_path / "backup.db")
    assert [each.read_text() for each in tmp_path.iterdir()] == ["the last one"]


def test_save_snapshot_raises_on_a_missing_directory_or_a_full_disk(save, tmp_path):
    with pytest.raises(FileNotFoundError):
        save(tmp_path / "missing" / "backup.db")
    with pytest.raises(OSError, match="No space"):
        save("/dev/full")


def test_saving_a_snapshot_writes_through_a_symlink_or_fifo_without_replacing_it(save, tmp_path):
    link, fifo = tmp_path / "link", tmp_path / "fifo"
    link.symlink_to("backup.db")
    assert save(link) == (tmp_path / "backup.db").stat().st_size
    os.mkfifo(fifo)
    with ThreadPoolExecutor() as pool:
        read = pool.submit(fifo.read_bytes)
        assert save(fifo) == len(read.result())
    assert (link.is_symlink(), fifo.is_fifo()) == (True, True)


def test_restore_snapshot_accepts_gzip_bumps_the_revision_and_warns_like_pykvctl(client, tmp_path):
    file, packed = tmp_path / "backup.db", tmp_path / "backup.db.gz"
    client.maintenance.save_snapshot(file)
    packed.write_bytes(gzip.compress(file.read_bytes(), 1))
    target = Target(data_dir=tmp_path / "new", replaces=True)
    with pytest.warns(RuntimeWarning, match="replaced nothing: .*new held no member"):
        restore_snapshot(packed, target, bump_revision=BUMP_REVISION)
    assert value_in(target.data_dir)[1] > BUMP_REVISION
    with pytest.warns(RuntimeWarning, match=r"tokens may repeat.* with bump_revision=\d+$"):
        restore_snapshot(file, target, bump_revision=0)
    os.truncate(file, file.stat().st_size // 2)
    with pytest.raises(RestoreError, match="cut short"):
        restore_snapshot(file, target)
    assert value_in(target.data_dir)[0] == "v"


def entered(result):
    with result:
        pass


def execute(statement, **names):
    exec(compile(statement, __file__, "exec"), globals() | names)


@pytest.mark.parametrize(
    "statement",
    [
        "client.maintenance.snapshot('backup.db')",
        "kept = client.maintenance.snapshot('backup.db')",
        "entered(client.maintenance.snapshot())",
    ],
)
def test_snapshot_download_that_is_never_read_warns_at_the_callers_line(client, statement):
    with pytest.warns(RuntimeWarning, match=re.escape("save_snapshot(path)")) as caught:
        execute(statement, client=client)
    assert [each.filename for each in caught] == [__file__]


async def test_async_client_warns_if_a_snapshot_download_is_never_read(server):
    async with pykvd.AsyncClient(server.endpoint) as client:
        with pytest.warns(RuntimeWarning, match="save_snapshot"):
            client.maintenance.snapshot("backup.db")


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(
    "statement",
    [
        "client.txn().then(txn.put('k', '1')).otherwise(txn.put('k', int('bad'))).commit()",
        "client.txn().then(txn.put('k', '1')).otherwise('no operation')",
        "draft = client.txn(); draft.then(txn.put('k', '1')); int('bad')",
        "drafts = [client.txn().then(txn.put('k', '1'))]; drafts.pop(); int('bad')",
        "client.txn().then(txn.put('k', 'only to check its arguments')); int('bad')",
        "claim = client.queue('q').claim(); int('bad')",
        "print(other.lease(5), int('bad'))",
        "server = pykvd.serve(); int('bad')",
        "with client.maintenance.snapshot(): int('bad')",
        "client.maintenance.snapshot().close(); int('bad')",
    ],
)
def test_a_txn_or_snapshot_left_unused_because_of_an_exception_emits_no_never_used_warning(
    server, client, statement
):
    async def main():
        async with pykvd.AsyncClient(server.endpoint) as other:
            with pytest.raises((ValueError, TypeError), match=r"bad|an operation"):
                execute(statement, client=client, other=other)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", RuntimeWarning)
        asyncio.run(main())
        gc.collect()
    assert [str(each.message) for each in caught] == []


def test_committed_txn_entered_queue_claim_and_read_snapshot_emit_no_never_used_warning(client):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        client.txn()
        pykvd.serve().close()
        client.txn().then(txn.nested(client.txn().then(txn.put("job", "")))).commit()
        client.queue("jobs").put("one")
        entered(client.queue("jobs").claim())
        with client.maintenance.snapshot() as pieces:
            next(pieces)
    assert caught == []


def test_the_unread_snapshot_warning_is_shown_even_if_warnings_are_errors(client):
    with warnings.catch_warnings(record=True, action="error") as caught:
        client.maintenance.snapshot()
    assert "save_snapshot" in str(caught[0].message)


def test_passing_a_path_to_snapshot_raises_and_suggests_save_snapshot(client):
    with pytest.raises(TypeError, match="save_snapshot"):
        client.maintenance.snapshot(Path("backup.db"))


def test_restoring_a_snapshot_file_of_a_few_bytes_fails_as_too_short(tmp_path):
    (tmp_path / "tiny").write_text("oops")
    with pytest.raises(RestoreError, match=r"(?s)seek .*: invalid argument.*too short"):
        restore_snapshot(tmp_path / "tiny", Target(data_dir=tmp_path / "new"))
