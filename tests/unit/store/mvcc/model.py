"""The store as plain as can be: a list of all changes, and everything computed from it."""

from dataclasses import dataclass, field
from typing import NamedTuple

import google_crc32c

from pykvd.pb.kv_pb2 import KeyValue
from pykvd.pb.rpc_pb2 import RangeRequest
from tests.harness.ranges import Answer, answer_to, in_range


class Change(NamedTuple):
    """One put or, without a `kv`, one delete."""

    main: int
    sub: int
    key: bytes
    kv: KeyValue | None


@dataclass
class Model:
    """All changes so far, those of the write in progress included."""

    changes: list[Change] = field(default_factory=list)
    live: dict[bytes, KeyValue] = field(default_factory=dict)
    revision: int = 1
    compacted: int = -1
    sub: int = 0

    def copy(self) -> "Model":
        """The model as it is now."""
        return Model(list(self.changes), dict(self.live), self.revision, self.compacted, self.sub)

    # Writes

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        main = self.revision + 1
        old = self.live.get(key)
        kv = KeyValue(
            key=key,
            create_revision=old.create_revision if old else main,
            mod_revision=main,
            version=old.version + 1 if old else 1,
            value=value,
            lease=lease,
        )
        self.live[key] = kv
        self._add(key, kv)

    def delete(self, key: bytes) -> None:
        del self.live[key]
        self._add(key, None)

    def _add(self, key: bytes, kv: KeyValue | None) -> None:
        self.changes.append(Change(self.revision + 1, self.sub, key, kv))
        self.sub += 1

    def end(self) -> list[Change]:
        """Finish the write; returns its changes."""
        count, self.sub = self.sub, 0
        if count:
            self.revision += 1
        return self.changes[len(self.changes) - count :]

    # Reads

    def at(self, revision: int) -> dict[bytes, KeyValue]:
        """All keys as of a revision."""
        state: dict[bytes, KeyValue] = {}
        for change in self.changes:
            if change.main > revision:
                break
            if change.kv is None:
                del state[change.key]
            else:
                state[change.key] = change.kv
        return state

    def range(self, request: RangeRequest, revision: int) -> Answer:
        """The answer to a Range; revision 0 is the newest state."""
        state = self.at(revision) if revision > 0 else self.live
        names = sorted(name for name in state if in_range(name, request.key, request.range_end))
        rows = [state[name] for name in names]
        return answer_to(request, rows)

    # Compaction

    def kept(self, revision: int) -> set[tuple[int, int]]:
        """(main, sub) of the live versions that a compaction at `revision` has to keep."""
        newest: dict[bytes, Change] = {}
        for change in self.changes:
            if change.main <= revision:
                newest[change.key] = change
        return {(each.main, each.sub) for each in newest.values() if each.kv is not None}

    def stored(self) -> list[Change]:
        """The changes that are left when the compaction is finished."""
        kept = self.kept(self.compacted)
        last = {change.key: change for change in self.changes if change.main <= self.compacted}
        return [
            change
            for change in self.changes
            if change.main > self.compacted
            or (change.main, change.sub) in kept
            or (change.main == self.compacted and last[change.key] is change)
        ]

    def hash_kv(self, revision: int) -> int:
        """HashKV as etcd's API describes it."""
        kept = self.kept(revision) if self.compacted >= 0 else set()
        # What the revision itself deletes does not count as there, even if it is made again.
        # A compaction at it ends that. etcd is no model there: it loses the key.
        deleted = {each.key for each in self.stored() if each.main == revision and not each.kv}
        gone = {(each.main, each.sub) for each in self.changes if each.key in deleted}
        kept -= gone
        crc = int(google_crc32c.value(b"key"))
        for change in self.stored():
            if change.main > revision:
                continue
            if change.main <= self.compacted and kept and (change.main, change.sub) not in kept:
                continue
            if change.main == self.compacted and change.kv is None:
                continue
            mark = b"t" if change.kv is None else b""
            key = change.main.to_bytes(8, "big") + b"_" + change.sub.to_bytes(8, "big") + mark
            kv = change.kv or KeyValue(key=change.key)
            crc = google_crc32c.extend(crc, key + kv.SerializeToString(deterministic=True))
        return crc
