"""The model of the disks: applies the journal's records, and tells what a power cut may leave."""

from __future__ import annotations

import shutil
from dataclasses import dataclass, field
from enum import Enum
from fnmatch import fnmatch
from pathlib import Path
from typing import TYPE_CHECKING

from tests.integration.power.file import File
from tests.integration.power.journal import Op, Record

if TYPE_CHECKING:
    from collections.abc import Iterator
    from random import Random

#: The files of one disk by their paths; None is a directory.
Image = dict[Path, bytes | None]


class Loss(Enum):
    """What a cut takes of the changes that were not synced."""

    NOTHING = "nothing"
    ALL = "all that was not synced"
    #: As on ext4 and XFS, whose journals also commit a file's name when the file is synced.
    ORDERED = "random pages and the latest names"
    #: Only what POSIX promises: a name is durable when its directory was synced.
    ANY = "random pages and random names"


@dataclass(eq=False)
class Inode:
    disk: str
    name: str
    #: None for a directory.
    file: File | None = None
    entries: dict[str, Inode] = field(default_factory=dict)


Place = tuple[Inode, str]


@dataclass
class NameChange:
    """A creation (no `old`), a removal (no `new`) or a rename; each is atomic."""

    step: int
    inode: Inode
    old: Place | None
    new: Place | None
    #: Whether it survives `Loss.ANY`, and `Loss.ORDERED`.
    synced: bool = False
    committed: bool = False


class Disks:
    """Empty disks, given by their names and the inodes of their top directories.

    To plant a fault, syncs have no effect on files whose "disk/name" matches `never_synced`.
    """

    def __init__(self, tops: dict[str, int], never_synced: str = "") -> None:
        self.step = 0
        self._never_synced = never_synced
        self._tops = {disk: Inode(disk, "/") for disk in tops}
        self._inodes = {number: self._tops[disk] for disk, number in tops.items()}
        self._changes: dict[str, list[NameChange]] = {disk: [] for disk in tops}
        self._sync_begun: dict[int, int] = {}

    def adopt(self, disk: str, top: Path) -> None:
        """Take the real files below `top` as the durable state of a disk."""
        self._changes[disk].clear()
        self._tops[disk].entries.clear()
        for path, content in read_image(top).items():
            parent = self._inodes[(top / path).parent.stat().st_ino]
            file = None if content is None else File(content)
            self._create(parent, (top / path).stat().st_ino, path.name, file)
        for change in self._changes[disk]:
            change.synced = change.committed = True

    def apply(self, record: Record) -> None:
        self.step += 1
        op, _, number, data = record
        inode = self._inodes.get(record.inode)
        if inode is None:  # a record of the test, or a file without a name
            return
        match op:
            case Op.WRITE:
                inode.file.write(self.step, number, data)
            case Op.RESIZE:
                inode.file.resize(self.step, number)
            case Op.SYNC_RANGE if self._can_sync(inode):
                inode.file.sync_range(number, number + int(data))
            case Op.SYNC_BEGIN:
                self._sync_begun[number] = self.step
            case Op.SYNC_END if self._can_sync(inode):
                self._sync(inode, self._sync_begun.pop(number))
            case Op.CREATE | Op.MKDIR:
                self._create(inode, number, data.decode(), File() if op is Op.CREATE else None)
            case Op.REMOVE:
                self._move(inode.entries[data.decode()], (inode, data.decode()), None)
            case Op.RENAME:
                old, new = data.decode().split("/")
                self._move(inode.entries[old], (inode, old), (self._inodes[number], new))

    def describe(self, record: Record) -> str:
        """Such as "WRITE data.mdb"."""
        if record.op >= Op.CREATE:
            return f"{record.op.name} {record.data.decode()}"
        inode = self._inodes.get(record.inode)
        return f"{record.op.name} {inode.name if inode else 'a file without a name'}"

    def _create(self, parent: Inode, number: int, name: str, file: File | None) -> None:
        self._inodes[number] = Inode(parent.disk, name, file)
        self._move(self._inodes[number], None, (parent, name))

    def _move(self, inode: Inode, old: Place | None, new: Place | None) -> None:
        self._changes[inode.disk].append(NameChange(self.step, inode, old, new))
        if old:
            del old[0].entries[old[1]]
        if new:
            parent, inode.name = new
            parent.entries[inode.name] = inode

    def _can_sync(self, inode: Inode) -> bool:
        return not (inode.file and fnmatch(f"{inode.disk}/{inode.name}", self._never_synced))

    def _sync(self, inode: Inode, begun: int) -> None:
        if inode.file:
            inode.file.sync(begun)
        commits = False
        for change in reversed(self._changes[inode.disk]):
            if change.step < begun:
                parents = [place[0] for place in (change.new, change.old) if place]
                change.synced |= inode is parents[0]
                # The last change that involves the inode commits all before it.
                commits |= inode is change.inode or inode in parents
                change.committed |= commits

    def image(self, disk: str, loss: Loss, rng: Random) -> Image:
        """The files of a disk after a cut at this step."""
        places: dict[Place, Inode] = {}
        for change in _surviving(self._changes[disk], loss, rng):
            places = {place: each for place, each in places.items() if each is not change.inode}
            if change.new:
                places[change.new] = change.inode

        def walk(directory: Inode, path: Path) -> Iterator[tuple[Path, bytes | None]]:
            for (parent, name), inode in places.items():
                if parent is directory:
                    yield path / name, _content(inode.file, loss, rng) if inode.file else None
                    yield from walk(inode, path / name)

        return dict(walk(self._tops[disk], Path()))


def _surviving(changes: list[NameChange], loss: Loss, rng: Random) -> list[NameChange]:
    if loss is Loss.ORDERED:
        fewest, most = sum(change.committed for change in changes), len(changes)
        return changes[: rng.choice([fewest, most, rng.randint(fewest, most)])]
    chance = {Loss.NOTHING: 1, Loss.ANY: 0.6, Loss.ALL: 0}[loss]
    return [change for change in changes if change.synced or rng.random() < chance]


def _content(file: File, loss: Loss, rng: Random) -> bytes:
    if loss is Loss.NOTHING:
        return bytes(file.data)
    return file.synced() if loss is Loss.ALL or rng.random() < 0.2 else file.torn(rng)


def read_image(top: Path) -> Image:
    paths = sorted(top.rglob("*"))
    return {path.relative_to(top): None if path.is_dir() else path.read_bytes() for path in paths}


def write_image(image: Image, top: Path) -> None:
    """Replace what is below `top`, which keeps its inode."""
    top.mkdir(parents=True, exist_ok=True)
    for path in top.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    for path, content in image.items():
        if content is None:
            (top / path).mkdir(0o700)
        else:
            (top / path).write_bytes(content)


def differences(image: Image, whole: Image) -> list[str]:
    """How `image` differs from `whole`, a line for each path."""
    found = {path: "is missing" for path in whole if path not in image}
    for path, content in image.items():
        if path not in whole:
            found[path] = "is still there"
        elif content != whole[path]:
            found[path] = f"differs, and has {len(content)} of {len(whole[path])} bytes"
    # LMDB changes its lock file through a memory map, and resets it at a start.
    return [f"{path} {how}" for path, how in sorted(found.items()) if path.name != "lock.mdb"]
