"""The names of the store's tables, and the encoding of their entries."""

from struct import Struct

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

#: Table `lease`: the key is the lease's id, the value its TTL and the recorded remaining time.
LEASE_ID = Struct(">q")
LEASE = Struct(">qq")
#: From format 4 on, follows the value of a lease that ends with its last key.
BOUND = b"\x01"
#: The TTL, in seconds, of a lease that a restored key needs and that is lost.
SHORT_TTL = 60
#: Table `alarm`: the key is a member's id and the kind of alarm; values are empty.
ALARM = Struct(">Qi")
#: Table `meta`: index and term of the last applied entry.
APPLIED_KEY = b"applied"
#: Table `meta`: the revision of the last compaction, in decimal.
COMPACT_KEY = b"compact_revision"
#: Table `meta`: the running checksum of all writes (`running_crc.py`).
DIGEST_KEY = b"digest"
#: Table `meta`: the numbers of the formats, in decimal, of the store and of its copies.
FORMAT_KEY = b"format"
SNAPSHOT_KEY = b"snapshot_format"
#: Table `meta`: the cluster's identity, then those that it had before, separated by spaces.
IDENTITY_KEY = b"identity"
#: Table `meta`: followed by a prefix, the limits of its quota: bytes, keys, and if it only warns.
QUOTA_KEY = b"quota/"
QUOTA_LIMITS = Struct(">qq?")
#: Table `meta`: followed by a prefix, its bytes and keys, then the first key not counted yet.
QUOTA_USE_KEY = b"quota_use/"
QUOTA_USE = Struct(">qq")
#: Table `meta`, from format 3 on: followed by a prefix, the used bytes of its headroom, in decimal.
QUOTA_BORROWED_KEY = b"quota_borrowed/"
#: Table `meta`, from format 4 on: followed by a writer's id, its receipt (`apply/receipts.py`).
RECEIPT_KEY = b"receipt/"
