"""A file has the page size of the machine that made it, which need not be this one's."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from pykvd.offline.salvage import salvage
from pykvd.offline.snapshot_file import RestoreError
from pykvd.pb import kv_pb2, rpc_pb2
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.page_format import NO_PAGE, Tree, current_meta, first_pages
from pykvd.store.mvcc.integrity.verify import check_file, read_records
from pykvd.store.mvcc.record import MAIN_SHIFT
from pykvd.store.mvcc.tables import RECORD_TABLE


def record(revision: int) -> bytes:
    value = b"v" * (1000 if revision % 20 else 40_000)
    pair = kv_pb2.KeyValue(key=b"k%d" % revision, value=value, version=1)
    pair.create_revision = pair.mod_revision = revision
    return rpc_pb2.RangeResponse(kvs=[pair]).SerializeToString()


RECORDS = {revision << MAIN_SHIFT: record(revision) for revision in range(2, 60)}


def records_of(file: Path) -> dict[int, bytes]:
    check_file(file)
    return dict(pair for batch in read_records(file, 1) for pair in zip(*batch, strict=True))


@pytest.fixture(params=[4096, 16384, 32768])
def page_size(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def file(tmp_path: Path, page_size: int) -> Path:
    """Written by LMDB, which keeps the page size of a file that exists."""
    made = tmp_path / "1" / "data.mdb"
    made.parent.mkdir()
    made.write_bytes(first_pages(page_size, {RECORD_TABLE: Tree(0, 0, 0, 0, 0, 0, 0, NO_PAGE)}))
    with closing(Environment(made.parent, sync=False)) as store:
        store.write([], [], {("meta", b"format"): b"3"})
        store.write(list(RECORDS.items()), [], {})
        store.write([], [], {("meta", b"so that"): b"both meta pages lead to the records"})
    with made.open("rb") as opened:
        assert current_meta(made, opened.fileno()).page_size == page_size
    return made


def test_a_store_with_another_page_size_can_be_read_and_copied(file: Path) -> None:
    assert records_of(file) == RECORDS
    with (
        closing(Environment(file.parent, sync=False)) as store,
        closing(store.successor(store.copy_to)) as copy,
    ):
        assert records_of(copy.path / "data.mdb") == RECORDS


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
    if len(zeroed) < 2:
        assert ["the last commit may be missing" in each for each in losses] == [True] * len(zeroed)
    else:
        assert any("AUTHENTICATION IS OFF" in each for each in losses)
        assert any("between revision 1 and the last may be lost" in each for each in losses)


@pytest.mark.parametrize("content", [bytes, Random(1).randbytes])
def test_salvaging_a_file_without_database_pages_fails_and_writes_no_output(
    tmp_path: Path, content
) -> None:
    (tmp_path / "junk").write_bytes(content(200_000))
    with pytest.raises(RestoreError, match="nothing can be read"):
        salvage(tmp_path / "junk", tmp_path / "saved.db")
    assert not (tmp_path / "saved.db").exists()
