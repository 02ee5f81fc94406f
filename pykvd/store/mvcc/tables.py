"""The names of the store's tables, and the encoding of their entries."""

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

RECORD_TABLE = "kv"
META_TABLE = "meta"
LEASE_TABLE = "lease"
ALARM_TABLE = "alarm"
MEMBER_TABLE = "member"
REMOVED_TABLE = "removed"
TIME_TABLE = "time"
AUTH_TABLE = "auth"
USER_TABLE = "user"
ROLE_TABLE = "role"
SMALL_TABLES = (
    META_TABLE,
    LEASE_TABLE,
    ALARM_TABLE,
    MEMBER_TABLE,
    REMOVED_TABLE,
    TIME_TABLE,
    AUTH_TABLE,
    USER_TABLE,
    ROLE_TABLE,
)
TABLES = (RECORD_TABLE, *SMALL_TABLES)

#: A function that writes an entry (table, key, value) of a small table, or deletes it if the value
#: is None.
Save = Callable[[str, bytes, bytes | None], None]
#: A function that returns all entries of the named table.
Read = Callable[[str], list[tuple[bytes, bytes]]]

#: Table `lease`: the key is the lease's id, the value a `LeaseRow`.
LEASE_ID = Struct(">q")
_LEASE = Struct(">qq")
_BOUND = b"\x01"
#: The TTL, in seconds, of the lease that a restore creates for a key whose own lease is lost.
SHORT_TTL = 60
#: Table `alarm`: the key is a member's id and the kind of alarm; values are empty.
ALARM = Struct(">Qi")
#: Table `meta`: index and term of the last applied entry.
APPLIED_KEY = b"applied"
#: Table `meta`: the revision of the last compaction, in decimal.
COMPACT_KEY = b"compact_revision"
#: Table `meta`: the running checksum of all writes (`running_crc.py`).
DIGEST_KEY = b"digest"
#: Table `meta`: the format number of the store, and the format number of its snapshots, both in
#: decimal.
FORMAT_KEY = b"format"
SNAPSHOT_KEY = b"snapshot_format"
#: Table `meta`: the cluster's identity, then those that it had before, separated by spaces.
IDENTITY_KEY = b"identity"
#: Table `meta`: the id of the migrate-from session, and the revision up to which the store is a
#: copy of the source cluster. A client's write ends a migration, but an older release would leave
#: this entry in place. So the entry only counts while the store is at exactly that revision.
MIGRATION_KEY = b"filling"
MIGRATION_FORMAT = Struct(">Qq")
#: The value of MIGRATION_KEY once the migration has ended; no store is ever at its revision, -1.
MIGRATION_ENDED = MIGRATION_FORMAT.pack(0, -1)
#: Table `meta`: this name followed by a key prefix holds the limits of that prefix's quota: bytes,
#: keys, and whether it only warns.
QUOTA_KEY = b"quota/"
QUOTA_LIMITS = Struct(">qq?")
#: Table `meta`: this name followed by a key prefix holds the bytes and keys that the prefix uses,
#: then the first key that is not counted yet.
QUOTA_USE_KEY = b"quota_use/"
QUOTA_USE = Struct(">qq")
#: Table `meta`, from format 3 on: this name followed by a key prefix holds the bytes by which the
#: prefix has grown beyond its quota, in decimal. From format 5 on a space and the number of keys
#: beyond its limit may follow.
QUOTA_BORROWED_KEY = b"quota_borrowed/"
#: Table `meta`, from format 4 on: this name followed by a client writer's id holds the outcome of
#: that writer's last write (`apply/receipts.py`).
RECEIPT_KEY = b"receipt/"
#: Table `meta`: the revision to which the last restore raised the store, in decimal. It is absent
#: if the cluster is not to raise the revision again when it starts (`apply/recoveries.py`).
RESTORED_KEY = b"restored_to"
#: Table `meta`, from format 7 on: two decimal numbers with a space between them. They are the
#: revision at which the cluster began after its last restore or --force-new-cluster, and the
#: wall-clock time of that moment, converted to a revision (`apply/recoveries.py`).
RECOVERY_KEY = b"recovery"


class LeaseRow(NamedTuple):
    """What is stored of a lease: its TTL and its recorded remaining time, in seconds."""

    ttl: int
    remaining: int = 0
    bound: bool = False
    """From format 4 on: whether it ends with its last key."""

    def encode(self) -> bytes:
        """Encode for the table `lease`."""
        return _LEASE.pack(self.ttl, self.remaining) + (_BOUND if self.bound else b"")

    @classmethod
    def decode(cls, value: bytes) -> "LeaseRow":
        """Decode an entry of the table `lease`. Raises struct.error."""
        bound = value[_LEASE.size :] == _BOUND
        ttl, remaining = _LEASE.unpack(value[:-1] if bound else value)
        return cls(ttl, remaining, bound)
