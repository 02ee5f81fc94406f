"""Members that find a part of their directory lost, old, zeroed or flipped when they start.

The directory is damaged and opened as it stands after a crash. The product must refuse it with a
reason, or open a member that lacks nothing. Then the directory is put back as it was, as if the
operator had mounted the disk again.
"""

from __future__ import annotations

import os
import shutil
from typing import TYPE_CHECKING, NamedTuple

from pykvd.store.datadir.directory import Directory, State
from pykvd.store.datadir.storage import StorageMismatchError
from pykvd.store.mvcc.backend.environment import PAGE_BYTES
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.table_checksum import CHECKSUMS_KEY, JOINT_TABLES
from pykvd.store.mvcc.tables import META_TABLE, RECORD_TABLE
from pykvd.store.wal import WalDamaged, WalNotFound
from tests.simulation.simulator.emptied import begin_with_nothing
from tests.simulation.simulator.loop import ProcessLoop
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path
    from random import Random

    from pykvd.store.datadir.founding import Identity
    from pykvd.store.datadir.storage import Storage
    from tests.simulation.simulator.member import Process

REFUSALS = (StorageMismatchError, StoreDamagedError, WalDamaged, WalNotFound)
KINDS_AT_ONCE = 3
PAGE_HEAD_BYTES = 16
"""Of LMDB."""


class _Found(NamedTuple):
    """What a start has found in a directory."""

    identity: Identity
    store: list[tuple[str, bytes, bytes]]
    applied: int
    commit: int
    mark: int
    entries: dict[int, int]
    """Term by index."""

    @classmethod
    def of(cls, storage: Storage) -> _Found:
        replay = storage.replay
        return cls(
            storage.identity,
            list(storage.backend.environment.everything()),
            storage.applied[0],
            storage.hard_state.commit,
            replay.snapshot.index,
            {entry.index: entry.term for entry in replay.entries},
        )

    def _checked(self, whole: _Found) -> list[tuple[str, bytes, bytes]]:
        """What has a checksum in the format of `whole` (docs/reference/guarantees-details.md)."""
        if any(each[:2] == (META_TABLE, CHECKSUMS_KEY) for each in whole.store):
            return self.store
        return [each for each in self.store if each[0] in (RECORD_TABLE, *JOINT_TABLES)]

    def lacks(self, whole: _Found) -> str:
        """What is missing although something in the directory proves that it was there."""
        if self.identity != whole.identity:
            return "it is another member"
        # An older store is as good where the log has all that came since.
        proven = max(self.applied, self.commit)
        if self.applied == whole.applied and self._checked(whole) != whole._checked(whole):
            return "its store is another one"
        if self.applied < whole.applied:
            proven = max(proven, whole.applied)
            if self.applied < self.mark:
                return f"entry {self.applied + 1} is gone"
        for index, term in whole.entries.items():
            if self.mark < index <= proven and self.entries.get(index) != term:
                return f"entry {index} of term {term} is gone"
        return ""


class Damage:
    """Damages the directory of one member, again and again."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._disk = process.disk
        self._rng = process.world.rng_for(f"damage {process.id}")
        self._directory = process.disk.directory
        self._kept = self._directory.with_suffix(".kept")
        self._old = self._directory.with_suffix(".old")

    def strike(self, kind: str = "") -> None:
        """Damage the directory of a process that is down, try to start, and put it back.

        Without a kind it meets a few, one after the other.
        """
        if self._process is self._process.world.rot.victim:
            self._process.world.rot.mend()
        shutil.copytree(self._directory, self._kept)
        whole = self._open()
        assert isinstance(whole, _Found), f"an undamaged directory is refused: {whole}"
        possible = [each for each in KINDS if each not in OLD or self._old.exists()]
        for each in [kind] if kind else self._rng.sample(possible, KINDS_AT_ONCE):
            self._put_back()
            KINDS[each](self._directory / "member", self._old / "member", self._rng)
            if Directory.of(self._directory).examine().state is State.EMPTY:
                self._judge_empty(each)
            self._judge(each, whole, self._open())
        self._put_back()
        shutil.rmtree(self._old, ignore_errors=True)
        self._kept.rename(self._old)

    def _judge(self, kind: str, whole: _Found, found: _Found | Exception) -> None:
        process = self._process
        process.world.count(f"{kind}: {'refused' if isinstance(found, Exception) else 'whole'}")
        text = str(found).replace(str(process.world.directory), "")  # it differs in a replay
        process.world.note("m%d finds its %s: %s", process.id, kind, text[:200])
        if isinstance(found, Exception):
            if str(self._directory) not in str(found):
                raise Violation(f"m{process.id}, {kind}: {found} does not name the directory")
        elif missing := found.lacks(whole):
            raise Violation(f"m{process.id} starts with its {kind}: {missing}")

    def _judge_empty(self, kind: str) -> None:
        """A start fills an empty directory, unless others know the member."""
        process, world = self._process, self._process.world
        if kind != "directory emptied":
            raise Violation(f"m{process.id} with its {kind} passes for a new member")
        running = [each for each in world.members.values() if each.running]
        known = [each.node.local.membership.members.get(process.id) for each in running]
        # A member that starts later might not know yet that this member has run.
        if len(running) == len(world.members) - 1 and all(own and own.name for own in known):
            begin_with_nothing(process)

    def _put_back(self) -> None:
        shutil.rmtree(self._directory)
        shutil.copytree(self._kept, self._directory)

    def _open(self) -> _Found | Exception:
        """Open the directory as a start does; what it finds, or why it refuses."""
        loop = ProcessLoop(
            self._process.world.scheduler, rate=1.0, offset=0.0, stepped=lambda: None
        )
        found: list[_Found | Exception] = []

        def boot() -> None:
            try:
                found.append(_Found.of(self._disk.open(loop)))
            except REFUSALS as error:
                found.append(error)

        loop.run(boot)
        loop.kill()
        self._disk.leave()
        self._disk.log_files.forget()
        return found[0]


def _lose(*names: str) -> Callable[[Path, Path, Random], None]:
    def damage(member: Path, _old: Path, _rng: Random) -> None:
        for name in names:
            shutil.rmtree(member / name)

    return damage


def _age(name: str) -> Callable[[Path, Path, Random], None]:
    def damage(member: Path, old: Path, _rng: Random) -> None:
        shutil.rmtree(member / name)
        shutil.copytree(old / name, member / name)

    return damage


def _zero_tail(member: Path, _old: Path, rng: Random) -> None:
    """Zero the end of the log, however many files it takes."""
    files = sorted((member / "wal").glob("*.wal"), reverse=True)
    share = rng.choice((1.0, rng.random() ** 2))
    left = int(sum(path.stat().st_size for path in files) * share)
    for path in files:
        size = path.stat().st_size
        count = min(size, left)
        path.write_bytes(path.read_bytes()[: size - count] + bytes(count))
        left -= count


def _cut_store(member: Path, _old: Path, rng: Random) -> None:
    path = _store_file(member)
    os.truncate(path, rng.randrange(path.stat().st_size))


def _flip_page(member: Path, _old: Path, rng: Random) -> None:
    """Flip a bit in the head of a page, or anywhere in it."""
    path = _store_file(member)
    content = bytearray(path.read_bytes())
    page = rng.randrange(len(content) // PAGE_BYTES)
    within = rng.randrange(rng.choice((PAGE_HEAD_BYTES, PAGE_BYTES)))
    content[page * PAGE_BYTES + within] ^= 1 << rng.randrange(8)
    path.write_bytes(content)


def _store_file(member: Path) -> Path:
    return max((member / "db").glob("*/data.mdb"))


def _flip_bit(member: Path, _old: Path, rng: Random) -> None:
    path = rng.choice(sorted((member / "wal").glob("*.wal")))
    content = bytearray(path.read_bytes())
    # What is written stands in front; behind it is room.
    written = len(content.rstrip(b"\0"))
    content[rng.randrange(written)] ^= 1 << rng.randrange(8)
    path.write_bytes(content)


KINDS: dict[str, Callable[[Path, Path, Random], None]] = {
    "log lost": _lose("wal"),
    "store lost": _lose("db"),
    "directory emptied": _lose("wal", "db"),
    "log old": _age("wal"),
    "store old": _age("db"),
    "log zeroed at its end": _zero_tail,
    "log with a flipped bit": _flip_bit,
    "store cut short": _cut_store,
    "store with a flipped bit": _flip_page,
}
OLD = ("log old", "store old")
