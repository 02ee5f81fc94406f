"""Changes bytes of a store's file; it finds LMDB's bookkeeping without the product's reader."""

from __future__ import annotations

import os
import re
from contextlib import closing
from struct import unpack_from
from typing import TYPE_CHECKING

from pykvd.store.mvcc.backend.environment import PAGE_BYTES, Environment
from pykvd.store.mvcc.integrity.record_checksum import with_checksums

if TYPE_CHECKING:
    from pathlib import Path
    from random import Random

PAGE = PAGE_BYTES
_NO_PAGE = (1 << 64) - 1


def store_file(data_dir: Path) -> Path:
    """The data file of a member."""
    (file,) = data_dir.glob("member/db/[0-9]*/data.mdb")
    return file


def change_in_place(file: Path, old: bytes, new: bytes) -> None:
    """Overwrite the start of each `old`, also in free pages; the member may be running."""
    with file.open("r+b") as store:
        places = [found.start() for found in re.finditer(re.escape(old), store.read())]
        assert places, f"{old!r} is not in the file"
        for place in places:
            os.pwrite(store.fileno(), new, place)


def forge(store: Environment, old: bytes, new: bytes) -> None:
    """Change values together with their checksums, so that only another member can tell."""
    changed = [(n.to_bytes(12), v.replace(old, new)) for n, v in store.scan(0, 1 << 90) if old in v]
    assert changed, f"{old!r} is in no record"
    with store._env.begin(store._tables["kv"], write=True) as txn:
        for key, value in changed:
            txn.put(key, *with_checksums([key], [value]))


def forge_stopped(data_dir: Path, old: bytes, new: bytes) -> None:
    """The same for a member that does not run."""
    with closing(Environment(store_file(data_dir).parent)) as store:
        forge(store, old, new)


def bookkeeping(content: bytes) -> dict[str, list[int]]:
    """The offsets of the bytes that say where things are, by kind."""

    def number(at: int, form: str = "<Q") -> int:
        return unpack_from(form, content, at)[0]

    found: dict[str, list[int]] = {"meta": [*range(152), *range(PAGE, PAGE + 152)]}

    def note(kind: str, start: int, size: int) -> None:
        found.setdefault(kind, []).extend(range(start, start + size))

    def walk(page: int, kind: str) -> None:
        start = page * PAGE
        lower, is_branch = number(start + 12, "<H"), content[start + 10] == 1
        note("page head", start, 16)
        note("pointer", start + 16, lower - 16)
        for pointer in range(start + 16, start + lower, 2):
            node = start + number(pointer, "<H")
            size, flags, key_size = unpack_from("<IHH", content, node)
            value = node + 8 + key_size
            note("branch" if is_branch else "node", node, 8 + key_size)
            if is_branch:
                walk(size, kind)
            elif flags == 1:
                note("large value", value, 8)
                note("large value", number(value) * PAGE, 16)
            elif kind:
                note(kind, value, size)
            if kind == "table" and number(value + 40) != _NO_PAGE:
                walk(number(value + 40), "")

    meta = max((0, PAGE), key=lambda at: number(at + 144))
    for root, kind in ((number(meta + 80), "free list"), (number(meta + 128), "table")):
        if root != _NO_PAGE:
            walk(root, kind)
    return found


def damage(file: Path, rng: Random, *, aimed: bool) -> str:
    """Flip a bit or zero a block, anywhere or `aimed` at the bookkeeping; says what it did."""
    content = file.read_bytes()
    kind, at = "anywhere", rng.randrange(len(content))
    if aimed:
        kind, places = rng.choice(sorted(bookkeeping(content).items()))
        at = rng.choice(places)
    if rng.random() < (0.1 if aimed else 0.5):
        size = rng.choice((512, PAGE))
        at, new, what = at - at % size, bytes(size), f"{size} zeros"
    else:
        bit = rng.randrange(8)
        new, what = bytes([content[at] ^ 1 << bit]), f"bit {bit}"
    with file.open("r+b") as store:
        os.pwrite(store.fileno(), new, at)
    return f"{what} at byte {at} ({kind})"
