"""Quotas for key prefixes: their limits, their use, and the commands that change them.

The use of a prefix is the number of its live keys, and the bytes of these keys and their values.
It is replicated state: the store reports every change of a key, and the sums are committed with
the records. The keys that exist when a quota is created are counted in key order by QUOTA_COUNT
commands, so that other writes continue in between and all members enforce it from the same entry.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.quota import HEADROOM_STEP
from pykvd.common.gotext.quoting import quote
from pykvd.common.levels import Level
from pykvd.common.steps import Budget, Work
from pykvd.pb import quota_pb2 as pb
from pykvd.store.apply.cluster_state import ClusterState
from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.mvcc.store import Store
from pykvd.store.mvcc.tables import (
    META_TABLE,
    QUOTA_BORROWED_KEY,
    QUOTA_KEY,
    QUOTA_LIMITS,
    QUOTA_USE,
    QUOTA_USE_KEY,
)

MAX_QUOTAS: Final = 1000
MAX_PREFIX_BYTES: Final = 256
#: One QUOTA_COUNT command counts existing keys until it has reached COUNT_KEYS keys or COUNT_BYTES
#: bytes.
COUNT_KEYS: Final = 1000
COUNT_BYTES: Final = 4 << 20
#: Looking up a key's size counts as this many items against the `Budget` of work after which a
#: write lets the event loop run.
LOOKUP_ITEMS: Final = 3
#: A full prefix has headroom, in which its existing keys may still grow: its byte limit divided by
#: HEADROOM_PART, and at least HEADROOM_MIN bytes. One write may take HEADROOM_STEP bytes of the
#: headroom. All members must use the same numbers, so they are part of feature level 3.
HEADROOM_PART: Final = 10
HEADROOM_MIN: Final = 64 << 10
#: A write that frees space may exceed a full prefix quota by some spare room. In bytes that is the
#: quota's headroom; in keys it is the key limit divided by HEADROOM_PART, but at least
#: SPARE_KEYS_MIN. These numbers are part of feature level 5.
SPARE_KEYS_MIN: Final = 64
#: Beyond a full quota's spare room, workers may still add this many leased keys to claim queue
#: items, and locks twice as many. So keys without a lease, such as a queue's attempt counters,
#: cannot block the claims, and claims cannot block the lock that a clean-up needs.
SPARE_LEASED_KEYS: Final = 1024
SPARE_KEY_BYTES: Final = 256


@dataclass(slots=True, eq=False)
class PrefixQuota:
    """The quota of one key prefix: its limits (0 means unlimited) and its current use."""

    prefix: bytes
    max_bytes: int = 0
    max_keys: int = 0
    warn: bool = False
    used_bytes: int = 0
    used_keys: int = 0
    uncounted: bytes = b""
    """The keys from this one on are not part of the use yet; empty once all are."""
    parent: "PrefixQuota | None" = None
    """The quota of the longest prefix that contains this one."""
    exceeded: int = 0
    """Writes beyond the limits since this member loaded the quota."""
    borrowed: int = 0
    """Bytes of the headroom in use: growth above the limit since it was set, less shrinking."""
    borrowed_keys: int = 0
    """The same for keys, from level 5 on."""
    earlier: tuple[int, int, int] = (0, 0, 0)
    """The store's revision when the use last began to change, and the bytes and keys at it."""

    @property
    def headroom(self) -> int:
        """Bytes by which the next write may still grow existing keys of a full prefix."""
        return min(HEADROOM_STEP, self.spare_room(0)[0])

    def spare_room(self, further_keys: int) -> tuple[int, int]:
        """Return the bytes and keys by which a write that frees space may exceed this quota."""
        size = max(HEADROOM_MIN, self.max_bytes // HEADROOM_PART) + further_keys * SPARE_KEY_BYTES
        keys = max(SPARE_KEYS_MIN, self.max_keys // HEADROOM_PART) + further_keys
        return size - self.borrowed, keys - self.borrowed_keys

    def message(self, revision: int) -> pb.Quota:
        """Return the quota as an API message, without the changes of an unfinished write."""
        began, size, keys = self.earlier
        if began != revision:
            size = self.used_bytes
            keys = self.used_keys
        return pb.Quota(
            prefix=self.prefix,
            max_bytes=self.max_bytes,
            max_keys=self.max_keys,
            warn=self.warn,
            used_bytes=size,
            used_keys=keys,
            counting=bool(self.uncounted),
        )


def validate(request: pb.QuotaSetRequest) -> None:
    """Raise RpcError for a request that is invalid in any state."""
    if len(request.prefix) > MAX_PREFIX_BYTES:
        text = f"its prefix has more than {MAX_PREFIX_BYTES} bytes"
    elif min(request.max_bytes, request.max_keys) < 0:
        text = "a limit is negative"
    elif not (request.max_bytes or request.max_keys):
        text = "it limits neither bytes nor keys"
    else:
        return
    raise RpcError(Code.INVALID_ARGUMENT, f"pykvd: invalid quota: {text}")


class Quotas:
    """The set of all prefix quotas; tracks their use and applies the commands that change them.

    The callback `on_exceeded` runs for each write beyond a quota, whether refused or not.
    """

    def __init__(self, store: Store, header: HeaderEncoder, cluster: ClusterState) -> None:
        self._cluster = cluster
        self._store = store
        self._header = header
        #: All quotas by their prefix, in ascending order of the prefixes.
        self.by_prefix: dict[bytes, PrefixQuota] = {}
        self._prefixes: list[bytes] = []
        #: The quotas whose existing keys are still being counted, in ascending order of their
        #: prefixes.
        self.counting: list[PrefixQuota] = []
        #: The sizes of keys that are about to be deleted. Reading them may be slow, so `prepare`
        #: does it before the deletion updates the quotas' use.
        self._sizes: dict[bytes, int] = {}
        #: How many keys one QUOTA_COUNT command counts; the simulation tests lower the number.
        self.count_keys = COUNT_KEYS
        #: Called for each write beyond a quota. `cluster.node.leader` assigns this callback.
        self.on_exceeded: Callable[[PrefixQuota], None] = lambda _: None

    @property
    def has_headroom(self) -> bool:
        """Whether the feature level lets some writes exceed a full prefix's quota.

        That level allows headroom, and writes that no quota refuses.
        """
        return self._cluster.level >= Level.V0_4

    def load(self, meta: Mapping[bytes, bytes]) -> None:
        """Load the quotas from the table `meta`, after the store itself is loaded."""
        self.by_prefix = {}
        for name, value in meta.items():
            if name.startswith(QUOTA_KEY):
                prefix = name.removeprefix(QUOTA_KEY)
                quota = self.by_prefix[prefix] = PrefixQuota(prefix, *QUOTA_LIMITS.unpack(value))
                size, _, keys = meta.get(QUOTA_BORROWED_KEY + prefix, b"0").partition(b" ")
                quota.borrowed = int(size)
                quota.borrowed_keys = int(keys or 0)
                self._load_use(quota, meta.get(QUOTA_USE_KEY + prefix))
        self._arrange()

    def _load_use(self, quota: PrefixQuota, stored: bytes | None) -> None:
        # The store was restored from a backup, which has a quota's limits but not its use. Count
        # the use now.
        if stored is None:
            quota.uncounted = quota.prefix or b"\0"
            while quota.uncounted:
                self._count_next(quota)
        else:
            quota.used_bytes, quota.used_keys = QUOTA_USE.unpack_from(stored)
            quota.uncounted = stored[QUOTA_USE.size :]

    def _arrange(self) -> None:
        """Sort the quotas by prefix, and link each to the quota whose prefix encloses it."""
        self.by_prefix = dict(sorted(self.by_prefix.items()))
        self._prefixes = list(self.by_prefix)
        self.counting = [each for each in self.by_prefix.values() if each.uncounted]
        previous = None
        for quota in self.by_prefix.values():
            quota.parent, previous = _innermost(previous, quota.prefix), quota
        self._store.set_hook(self._change, on=bool(self.by_prefix))

    def covering(self, key: bytes) -> Iterator[PrefixQuota]:
        """The quotas whose prefix a key has, the longest prefix first."""
        position = bisect_right(self._prefixes, key)
        quota = _innermost(self.by_prefix[self._prefixes[position - 1]], key) if position else None
        while quota:
            yield quota
            quota = quota.parent

    def prepare(self, keys: list[bytes], budget: Budget) -> Work[None]:
        """Read the sizes of keys about to be deleted, which may be slow."""
        for key in keys:
            if any(self.covering(key)):
                size = self._sizes[key] = self._store.size_of(key)
                if budget.spend(LOOKUP_ITEMS, size):
                    yield

    def _change(self, keys: Sequence[bytes], value: bytes | None, _revision: int) -> None:
        """Update the bytes and keys that quotas count, just before keys are put or deleted."""
        changed: dict[PrefixQuota, tuple[int, int]] = {}
        revision = self._store.revision
        for key in keys:
            old = self._sizes.pop(key, -1)
            new = 0 if value is None else len(key) + len(value)
            for quota in self.covering(key):
                if not quota.uncounted or key < quota.uncounted:
                    old = self._store.size_of(key) if old < 0 else old
                    if quota.earlier[0] != revision:
                        quota.earlier = revision, quota.used_bytes, quota.used_keys
                    quota.used_bytes += new - old
                    more_keys = key_growth(old, new)
                    quota.used_keys += more_keys
                    size, count = changed.get(quota, (0, 0))
                    changed[quota] = size + new - old, count + more_keys
        for quota, (size, count) in changed.items():
            self._save_use(quota)
            if not quota.uncounted and self.has_headroom:
                max_keys = quota.max_keys if self._cluster.level >= Level.V0_7 else 0
                self._set_borrowed(
                    quota,
                    _beyond(quota.borrowed + size, quota.used_bytes, quota.max_bytes),
                    _beyond(quota.borrowed_keys + count, quota.used_keys, max_keys),
                )

    def _set_borrowed(self, quota: PrefixQuota, size: int, keys: int = 0) -> None:
        if (size, keys) != (quota.borrowed, quota.borrowed_keys):
            quota.borrowed = size
            quota.borrowed_keys = keys
            value = None
            if keys:
                value = b"%d %d" % (size, keys)
            elif size:
                value = b"%d" % size
            self._store.backend.set(META_TABLE, QUOTA_BORROWED_KEY + quota.prefix, value)

    def _save_use(self, quota: PrefixQuota) -> None:
        value = QUOTA_USE.pack(quota.used_bytes, quota.used_keys) + quota.uncounted
        self._store.backend.set(META_TABLE, QUOTA_USE_KEY + quota.prefix, value)

    # The methods below apply the commands that change quotas.

    def set(self, request: pb.QuotaSetRequest) -> bytes:
        """Apply a QUOTA_SET that `validate` has accepted. Raises RpcError."""
        prefix = request.prefix
        quota = self.by_prefix.get(prefix) or self._create(prefix)
        limits = request.max_bytes, request.max_keys, request.warn
        quota.max_bytes, quota.max_keys, quota.warn = limits
        self._store.backend.set(META_TABLE, QUOTA_KEY + prefix, QUOTA_LIMITS.pack(*limits))
        self._set_borrowed(quota, 0)
        body = pb.QuotaSetResponse(quota=quota.message(self._store.revision)).SerializeToString()
        return self._header.at(self._store.revision) + body

    def _create(self, prefix: bytes) -> PrefixQuota:
        if len(self.by_prefix) >= MAX_QUOTAS:
            text = f"pykvd: too many quotas: at most {MAX_QUOTAS} are allowed"
            raise RpcError(Code.FAILED_PRECONDITION, text)
        quota = self.by_prefix[prefix] = PrefixQuota(prefix, uncounted=prefix or b"\0")
        self._count_next(quota)
        self._arrange()
        return quota

    def delete(self, request: pb.QuotaDeleteRequest) -> bytes:
        """Apply a QUOTA_DELETE. Raises RpcError."""
        prefix = request.prefix
        quota = self.by_prefix.pop(prefix, None)
        if quota is None:
            shown = quote(prefix[:MAX_PREFIX_BYTES])
            raise RpcError(Code.NOT_FOUND, f"pykvd: the prefix {shown} has no quota")
        self._set_borrowed(quota, 0)
        for name in (QUOTA_KEY, QUOTA_USE_KEY):
            self._store.backend.set(META_TABLE, name + prefix, None)
        self._arrange()
        return self._header.at(self._store.revision)

    def count(self, _request: pb.QuotaCountRequest) -> bytes:
        """Apply a QUOTA_COUNT: add more existing keys to a quota whose use is being counted."""
        if self.counting:
            self._count_next(self.counting[0])
            if not self.counting[0].uncounted:
                del self.counting[0]
        return b""

    def _count_next(self, quota: PrefixQuota) -> None:
        keys = size = 0
        start, quota.uncounted = quota.uncounted, b""
        for key in self._store.index.keys(start, prefix_end(quota.prefix)):
            if keys >= self.count_keys or size >= COUNT_BYTES:
                quota.uncounted = key
                break
            keys += 1
            size += self._store.size_of(key)
        quota.used_keys += keys
        quota.used_bytes += size
        self._save_use(quota)


def key_growth(old_size: int, new_size: int) -> int:
    """Return 1 if a change creates a key, -1 if it deletes one, else 0; size 0 means no key."""
    if not old_size:
        return 1 if new_size else 0
    return 0 if new_size else -1


def _beyond(borrowed: int, used: int, limit: int) -> int:
    """Return by how much `used` exceeds a quota's limit, at most `borrowed`; 0 if unlimited."""
    return max(0, min(borrowed, used - limit)) if limit else 0


def _innermost(quota: PrefixQuota | None, key: bytes) -> PrefixQuota | None:
    """Return the quota, or its nearest enclosing quota, whose prefix `key` starts with."""
    while quota and not key.startswith(quota.prefix):
        quota = quota.parent
    return quota
