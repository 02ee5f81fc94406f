"""A new store has pages of 16 kB; older and converted stores, and their copies, keep theirs."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from pykvd.offline.salvage import salvage
from pykvd.offline.snapshot_file import RestoreError
from pykvd.pb import kv_pb2, rpc_pb2
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.page_format import current_meta
from pykvd.store.mvcc.integrity.verify import check_file, read_records
from pykvd.store.mvcc.record import MAIN_SHIFT


def record(revision: int) -> bytes:
    value = b"v" * (1000 if revision % 20 else 40_000)
    pair = kv_pb2.KeyValue(key=b"k%d" % revision, value=value, version=1)
    pair.create_revision = pair.mod_revision = revision
    return rpc_pb2.RangeResponse(kvs=[pair]).SerializeToString()


RECORDS = {revision << MAIN_SHIFT: record(revision) for revision in range(2, 60)}


def records_of(file: Path) -> dict[int, bytes]:
    check_file(file)
    return dict(pair for batch in read_records(file, 1) for pair in zip(*batch, strict=True))


def page_size_of(file: Path) -> int:
    with file.open("rb") as opened:
        return current_meta(file, opened.fileno()).page_size


@pytest.fixture(params=[4096, 16384, 32768])
def page_size(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def file(tmp_path: Path, page_size: int) -> Path:
    made = tmp_path / "1" / "data.mdb"
    made.parent.mkdir()
    with closing(Environment(made.parent, sync=False, page_size=page_size)) as store:
        store.write([], [], {("meta", b"format"): b"3"})
        store.write(list(RECORDS.items()), [], {})
        store.write([], [], {("meta", b"so that"): b"both meta pages lead to the records"})
    assert page_size_of(made) == page_size
    return made


def test_a_new_store_has_pages_of_16_kb(tmp_path: Path) -> None:
    Environment(tmp_path, sync=False).close()
    check_file(tmp_path / "data.mdb")
    assert page_size_of(tmp_path / "data.mdb") == 16384


def test_a_store_whose_records_lack_checksums_keeps_its_page_size_when_it_gets_them(
    tmp_path: Path, page_size: int
) -> None:
    with closing(Environment(tmp_path, sync=False, page_size=page_size)) as store:
        store.write(list(RECORDS.items()), [], {("meta", b"format"): b"2"})
        store.write([], [], {("meta", b"format"): b"3"})
        store.copy_to(tmp_path / "copy")
    assert records_of(tmp_path / "copy" / "data.mdb") == RECORDS
    assert page_size_of(tmp_path / "copy" / "data.mdb") == page_size


def test_a_defragmentation_and_a_snapshot_keep_the_page_size(file: Path, page_size: int) -> None:
    assert records_of(file) == RECORDS
    with (
        closing(Environment(file.parent, sync=False)) as store,
        closing(store.successor(store.copy_to)) as copy,
    ):
        with closing(copy.export()) as export:
            file.with_name("snapshot").write_bytes(export.open().read())
        for each in (copy.path / "data.mdb", file.with_name("snapshot")):
            assert records_of(each) == RECORDS
            assert page_size_of(each) == page_size


@pytest.mark.parametrize("zeroed", [(), (0,), (1,), (0, 1)], ids=str)
def test_a_damaged_store_with_another_page_size_can_be_salvaged(
    file: Path, page_size: int, zeroed: tuple[int, ...]
) -> None:
    with file.open("r+b") as opened:
        for number in zeroed:
            opened.seek(number * page_size)
            opened.write(bytes(page_size))
    saved = file.parent.with_name("saved.db")
    losses = salvage(file, saved).losses
    assert records_of(saved) == RECORDS
    assert page_size_of(saved) == page_size
    if len(zeroed) < 2:
        assert ["the last commit may be missing" in each for each in losses] == [True] * len(zeroed)
    else:
        assert any("users and roles are lost; auth is on" in each for each in losses)
        assert any("between revision 1 and the last may be lost" in each for each in losses)


@pytest.mark.parametrize("content", [bytes, Random(1).randbytes])
def test_salvaging_a_file_without_database_pages_fails_and_writes_no_output(
    tmp_path: Path, content
) -> None:
    (tmp_path / "junk").write_bytes(content(200_000))
    with pytest.raises(RestoreError, match="nothing can be read"):
        salvage(tmp_path / "junk", tmp_path / "saved.db")
    assert not (tmp_path / "saved.db").exists()
