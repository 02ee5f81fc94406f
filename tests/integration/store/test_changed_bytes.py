"""With a flipped bit or a zeroed block in its store, a member is refused, or right in everything.

A member that starts must also take writes, make a snapshot and defragment, and its file must be
sound afterwards. Of one that is refused, a salvage has every key that it does not list as lost.
"""

from __future__ import annotations

import asyncio
import re
import shutil
from collections import Counter
from contextlib import asynccontextmanager, closing
from random import Random
from typing import TYPE_CHECKING, NamedTuple

import lmdb
import pytest

from pykvd.client import AsyncClient, EtcdError
from pykvd.common.corruption import DamagedError
from pykvd.common.formats import NewerFormatError
from pykvd.config import Config
from pykvd.offline.convert import convert_snapshot
from pykvd.offline.salvage import salvage
from pykvd.offline.snapshot_file import RestoreError, check_digest
from pykvd.offline.snapshot_range import snapshot_range
from pykvd.offline.verify import verify_snapshot
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.server.loop_transport import LoopTransport
from pykvd.server.member import Server
from pykvd.store.datadir.founding import CONF_STATE_KEY
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.page_format import pointers
from pykvd.store.mvcc.integrity.verify import check_file
from pykvd.store.mvcc.tables import APPLIED_KEY, SMALL_TABLES
from tests.harness.damage import PAGE, damage, store_file
from tests.harness.levels import release_of
from tests.harness.models import new_seed
from tests.harness.server import memory_directory

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path

#: Before this revision the compacted store has no history.
OLD_REVISION = 150


class Sound(NamedTuple):
    """A stopped member, what it tells, and its keys with their values."""

    data: Path
    told: list[object]
    pairs: dict[bytes, bytes]


@asynccontextmanager
async def member(data: Path) -> AsyncIterator[Server]:
    config = Config(data_dir=str(data), unsafe_no_fsync=True, bcrypt_cost=4)
    async with Server(config, port=None) as server:
        yield server


def as_root(server: Server) -> AsyncClient:
    return AsyncClient(transport=LoopTransport(server), user="root", password="secret")


async def fill(data: Path, *, compacted: bool) -> None:
    rng = Random(1)
    async with member(data) as server, server.client() as client:
        leases = [(await client.lease(100_000, id=number)).id for number in range(1, 30)]
        await client.quotas.set("k1", max_keys=1000)
        for number in range(300):
            key, size = f"k{rng.randrange(120)}", rng.choice((5, 5, 100, 100, 900, 900, 5000))
            if number % 10 == 9:
                await client.delete(key)
            else:
                lease = rng.choice(leases) if number % 5 == 0 else None
                await client.put(
                    key, rng.randbytes(40_000 if number % 97 == 0 else size), lease=lease
                )
            if number % 40 == 0:
                await client.maintenance.hash_kv()  # a commit, which frees pages
        if compacted:
            await client.compact(OLD_REVISION, physical=True)
        for name in ("root", "alice"):
            await client.auth.add_user(name, "secret")
            await client.auth.add_role(name)
            await client.auth.grant_role(name, name)
        await client.auth.grant_permission("alice", "read", "k1", prefix=True)
        await client.auth.enable()


async def tell(server: Server) -> list[object]:
    """Everything that clients can learn from a member."""
    async with server.client() as anonymous:
        with pytest.raises(EtcdError, match="user name is empty"):
            await anonymous.get("k1")
    async with as_root(server) as client:
        return [
            await client.range("k", prefix=True),
            await client.range("k", prefix=True, revision=OLD_REVISION),
            (await client.maintenance.hash_kv()).hash,
            sorted(await client.leases()),
            await client.quotas.list(),
            await client.auth.users(),
            await client.auth.user_roles("alice"),
            await client.auth.permissions("alice"),
            await client.cluster.members(),
            await client.maintenance.alarms(),
        ]


async def prepare(data: Path, *, compacted: bool) -> Sound:
    await fill(data, compacted=compacted)
    async with member(data) as server:
        told = await tell(server)
    return Sound(data, told, {pair.key: pair.value for pair in told[0]})


def trim_log(data: Path) -> None:
    """Cut off the preallocated space, so that the directory is quick to copy."""
    for segment in data.glob("member/wal/*.wal"):
        segment.write_bytes(segment.read_bytes().rstrip(b"\0") + bytes(1 << 16))


@pytest.fixture(scope="module", params=["compacted", "uncompacted"])
def sound(request: pytest.FixtureRequest) -> Iterator[Sound]:
    with memory_directory() as home:
        made = asyncio.run(prepare(home / "sound", compacted=request.param == "compacted"))
        trim_log(made.data)
        yield made


async def use(server: Server, sound: Sound, snapshot: Path) -> None:
    """Everything is as it was, also after free pages are used again."""
    assert await tell(server) == sound.told
    async with as_root(server) as client:
        for number in range(3):
            await client.put(f"new{number}", bytes(30_000))
            await client.maintenance.hash_kv()
        check_snapshot([each async for each in client.maintenance.snapshot()], snapshot)
        await client.maintenance.defragment()
        assert {pair.key: pair.value for pair in await client.range("k", "l")} == sound.pairs
    assert not server.damage


def check_snapshot(pieces: list[bytes], file: Path) -> None:
    file.write_bytes(b"".join(pieces))
    check_file(file, check_digest(file))


def check_salvage(file: Path, sound: Sound, snapshot: Path) -> None:
    losses = "\n".join(salvage(file, snapshot).losses)
    found = snapshot_range(snapshot, RangeRequest(key=b"k", range_end=b"l")).kvs
    values = {pair.key: pair.value for pair in found}
    spans = re.findall(r"revision (\d+)(?: and (\d+|the last))?", losses)
    assert spans or "last commit" in losses or values == sound.pairs
    for pair in sound.told[0]:
        is_listed = f'"{pair.key.decode()}"' in losses or any(
            int(first) <= pair.mod_revision <= float((last or first).replace("the last", "inf"))
            for first, last in spans
        )
        assert is_listed or values.get(pair.key) == pair.value, (pair.key, losses)


async def trial(sound: Sound, seed: int) -> str:
    """Half of the seeds aim at the bookkeeping."""
    with memory_directory() as home:
        data, snapshot = shutil.copytree(sound.data, home / "data"), home / "snapshot"
        what = damage(store_file(data), Random(seed), aimed=bool(seed % 2))
        try:
            check_file(store_file(data))
            verdict = "right"
        except (DamagedError, NewerFormatError):
            verdict = "refused"
        try:
            if verdict == "right":
                async with member(data) as server:
                    await use(server, sound, snapshot)
                check_file(store_file(data))
            else:
                with pytest.raises((DamagedError, NewerFormatError)) as refusal:
                    await member(data).__aenter__()
                if refusal.errisinstance(DamagedError):
                    assert "snapshot salvage" in str(refusal.value)
                    check_salvage(store_file(data), sound, snapshot)
        except BaseException as error:
            error.add_note(f"seed {seed}: {what}")
            raise
    return verdict


async def test_a_member_with_a_corrupted_store_refuses_to_start_or_serves_correct_data(
    sound: Sound,
) -> None:
    verdicts = Counter([await trial(sound, seed) for seed in range(24)])
    assert verdicts["refused"] > 10


@pytest.mark.parametrize("lost", ["branches", "second half", "first page"])
def test_salvage_recovers_records_from_a_store_file_with_missing_btree_pages(
    sound: Sound, lost: str, tmp_path: Path
) -> None:
    content = store_file(sound.data).read_bytes()
    pages = [content[at : at + PAGE] for at in range(0, len(content), PAGE)]
    kept = {
        "branches": [bytes(PAGE) if page[10:12] == b"\1\0" else page for page in pages],
        "second half": pages[: len(pages) // 2],
        "first page": [bytes(PAGE), *pages[1:]],
    }
    (file := tmp_path / "data.mdb").write_bytes(b"".join(kept[lost]))
    saved = salvage(file, tmp_path / "saved.db")
    assert verify_snapshot(tmp_path / "saved.db").sound
    if lost == "second half":
        assert saved.keys
        assert "changes between revision" in str(saved.losses)
    else:
        assert saved.keys == len(sound.pairs)
        assert len(saved.losses) == (lost == "first page")


@pytest.mark.long
@pytest.mark.parametrize("block", range(20))
async def test_a_member_with_new_random_corruption_refuses_to_start_or_serves_correct_data(
    sound: Sound, block: int
) -> None:
    first = new_seed()
    verdicts = Counter([await trial(sound, first + number) for number in range(50)])
    assert verdicts["right"]


@pytest.mark.parametrize("is_intact", [True, False])
async def test_salvage_reports_lost_data_if_a_corrupt_btree_pointer_leads_to_a_stale_record_copy(
    tmp_path, is_intact
):
    """A page's free space keeps old nodes, so the count stays right (seed 3558996549)."""
    async with member(tmp_path / "data") as server, server.client() as client:
        await client.put("k1", "first")
        await client.put("k2", "second")
        await client.maintenance.defragment()
    file = store_file(tmp_path / "data")
    content = bytearray(file.read_bytes())
    page, stale = content.index(b"second") // PAGE * PAGE, PAGE // 2
    node = content[page + pointers(bytes(content[page : page + PAGE]))[0] : page + PAGE]
    node = node if is_intact else node.replace(b"first", b"other")
    content[page + stale : page + stale + len(node)] = node
    content[page + 18 : page + 20] = stale.to_bytes(2, "little")  # the second pointer
    file.write_bytes(content)
    losses = salvage(file, tmp_path / "saved.db").losses
    assert "changes between revision 1 and the last may be lost" in str(losses)


@pytest.fixture
def format_1():
    with release_of(1):
        yield


@pytest.mark.usefixtures("format_1")
async def test_undecodable_store_metadata_in_a_format_without_checksums_is_reported_as_corruption(
    tmp_path,
):
    """Before format 3 some tables have none, so only their decoders notice (seed 8434112)."""
    config = Config(data_dir=str(data := tmp_path / "data"), unsafe_no_fsync=True)
    async with Server(config, port=None) as server, server.client() as client:
        await client.put("key", "value")
    trim_log(data)
    original, refused = shutil.copytree(data, tmp_path / "original"), set()
    with closing(Environment.open_latest(data / "member/db", sync=False)) as store:
        entries = [each for each in store.everything() if each[0] in SMALL_TABLES]
    for table, key, value in entries:
        shutil.rmtree(data)
        shutil.copytree(original, data)
        with lmdb.open(str(store_file(data).parent), max_dbs=1) as raw:
            database = raw.open_db(table.encode())
            with raw.begin(database, write=True) as transaction:
                transaction.put(key, value + b"\xff")
        if key in (CONF_STATE_KEY, APPLIED_KEY):
            with pytest.raises(RestoreError, match="invalid database: its content cannot be read"):
                convert_snapshot(store_file(data), tmp_path / "etcd.db", lambda *_: None)
        try:
            async with Server(config, port=None) as server, server.client() as client:
                assert [each.value for each in await client.range("key")] == [b"value"]
        except DamagedError:
            refused.add(key)
    assert CONF_STATE_KEY in refused
