"""Commands and their encoding in log entries.

A raft entry carries a batch: everything that was proposed in one event loop iteration.

    origin     u64   member that made the batch
    sequence   u64   number of the batch at that member, so that it finds its waiting callers
    time       u64   nanoseconds since the epoch, by the proposer's clock
    then per command:
    kind       u8    one of `Command`; plus 0x80 if it has an identity, 0x40 if an envelope
    length     u32   bytes of what follows
    identity         only while auth is on: the caller (`Identity.encode`)
    request          the serialized protobuf message, as the client sent it where possible;
                     from level 4 on it may be inside an envelope, a `WriteRequest`
"""

from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple, NoReturn

from google.protobuf.message import Message

from pykvd.common import formats
from pykvd.common.formats import NewerFormatError
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.migration_pb2 import FillRequest
from pykvd.pb.quota_pb2 import QuotaCountRequest, QuotaDeleteRequest, QuotaSetRequest
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.decoding import decode_delete, decode_put, decode_small_txn
from pykvd.store.mvcc.operations import DeleteOp, PutOp, RangeOp, TxnOp

_BATCH: Final = Struct("<QQQ")
_COMMAND: Final = Struct("<BI")


#: The request of a command: a message, or the decoded form of a KV request.
Request = Message | RangeOp | PutOp | DeleteOp | TxnOp


class Command(IntEnum):
    """What a command does; the numbers are the log's format."""

    PUT = 1
    DELETE_RANGE = 2
    TXN = 3
    COMPACT = 4
    LEASE_GRANT = 5
    LEASE_REVOKE = 6
    LEASE_CHECKPOINT = 7
    ALARM = 8
    PUBLISH = 9
    AUTHENTICATE = 10
    AUTH_ENABLE = 11
    AUTH_DISABLE = 12
    USER_ADD = 13
    USER_DELETE = 14
    USER_CHANGE_PASSWORD = 15
    USER_GRANT_ROLE = 16
    USER_REVOKE_ROLE = 17
    ROLE_ADD = 18
    ROLE_DELETE = 19
    ROLE_GRANT_PERMISSION = 20
    ROLE_REVOKE_PERMISSION = 21
    DOWNGRADE = 22
    # The following commands exist from feature level 2 on. In the Raft log, none of them appears
    # before the first LEVEL command, which raises the feature level.
    LEVEL = 23
    FILL = 30
    QUOTA_SET = 31
    QUOTA_DELETE = 32
    QUOTA_COUNT = 33


#: A flag bit in a command's kind byte: the caller's identity precedes the request.
_SIGNED: Final = 0x80
#: A flag bit in a command's kind byte: the request is wrapped in a `WriteRequest`.
ENVELOPED: Final = 0x40


REQUEST_TYPES: dict[Command, type[Message]] = {
    Command.PUT: rpc.PutRequest,
    Command.DELETE_RANGE: rpc.DeleteRangeRequest,
    Command.TXN: rpc.TxnRequest,
    Command.COMPACT: rpc.CompactionRequest,
    Command.LEASE_GRANT: rpc.LeaseGrantRequest,
    Command.LEASE_REVOKE: rpc.LeaseRevokeRequest,
    Command.LEASE_CHECKPOINT: rpc.LeaseCheckpointRequest,
    Command.ALARM: rpc.AlarmRequest,
    Command.PUBLISH: rpc.Member,
    Command.AUTHENTICATE: rpc.InternalAuthenticateRequest,
    Command.AUTH_ENABLE: rpc.AuthEnableRequest,
    Command.AUTH_DISABLE: rpc.AuthDisableRequest,
    Command.USER_ADD: rpc.AuthUserAddRequest,
    Command.USER_DELETE: rpc.AuthUserDeleteRequest,
    Command.USER_CHANGE_PASSWORD: rpc.AuthUserChangePasswordRequest,
    Command.USER_GRANT_ROLE: rpc.AuthUserGrantRoleRequest,
    Command.USER_REVOKE_ROLE: rpc.AuthUserRevokeRoleRequest,
    Command.ROLE_ADD: rpc.AuthRoleAddRequest,
    Command.ROLE_DELETE: rpc.AuthRoleDeleteRequest,
    Command.ROLE_GRANT_PERMISSION: rpc.AuthRoleGrantPermissionRequest,
    Command.ROLE_REVOKE_PERMISSION: rpc.AuthRoleRevokePermissionRequest,
    Command.DOWNGRADE: rpc.DowngradeRequest,
    Command.LEVEL: pb.LevelRequest,
    Command.FILL: FillRequest,
    Command.QUOTA_SET: QuotaSetRequest,
    Command.QUOTA_DELETE: QuotaDeleteRequest,
    Command.QUOTA_COUNT: QuotaCountRequest,
}


class BatchId(NamedTuple):
    """Identifies a batch of commands by the member that made it and its number at that member."""

    origin: int
    sequence: int


def sign(command: int, payload: bytes, caller: Identity | None) -> tuple[int, bytes]:
    """Return a command's kind byte and payload for the log, with the caller's identity if known."""
    if caller is None:
        return command, payload
    return command | _SIGNED, caller.encode() + payload


#: The command and the request parser for each kind byte. The keys are plain integers, because
#: calling the enum would take a third of the time to decode a Put.
_PARSERS: dict[int, tuple[Command, Callable[[bytes], Request]]] = {
    int(command): (command, kind.FromString) for command, kind in REQUEST_TYPES.items()
}
_PARSERS[Command.PUT] = (Command.PUT, decode_put)
_PARSERS[Command.DELETE_RANGE] = (Command.DELETE_RANGE, decode_delete)
_PARSERS[Command.TXN] = (Command.TXN, decode_small_txn)
_PARSERS |= {
    each | ENVELOPED: _PARSERS[each]
    for each in (
        Command.PUT,
        Command.DELETE_RANGE,
        Command.TXN,
        Command.LEASE_GRANT,
        Command.LEASE_REVOKE,
    )
}


def _unknown(kind: int) -> NoReturn:
    raise NewerFormatError("the log", formats.LOG + 1, formats.LOG, f"command {kind}")


def encode_batch(batch: BatchId, time_ns: int, commands: Iterable[tuple[int, bytes]]) -> bytes:
    """Encode a batch of commands as the data of a Raft entry."""
    parts = [_BATCH.pack(*batch, time_ns)]
    pack = _COMMAND.pack
    for kind, payload in commands:
        parts.append(pack(kind, len(payload)))
        parts.append(payload)
    return b"".join(parts)


def decode_batch_head(data: bytes) -> tuple[BatchId, int]:
    """The id of an entry's batch, and when it was made, in nanoseconds since the epoch."""
    origin, sequence, time_ns = _BATCH.unpack_from(data)
    return BatchId(origin, sequence), time_ns


def origin_of(data: bytes) -> int:
    """The member that made an entry's batch."""
    return int.from_bytes(data[:8], "little")


def has_one_command(data: bytes) -> bool:
    """Whether an entry's data is a batch of a single command."""
    start = _BATCH.size + _COMMAND.size
    return len(data) >= start and _COMMAND.unpack_from(data, _BATCH.size)[1] == len(data) - start


def decode_commands(
    data: bytes,
) -> Iterator[tuple[Command, Request, Identity | None, WriteRequest | None]]:
    """Yield each command of a Raft entry, its request, its caller and any `WriteRequest`.

    Raises NewerFormatError for a command of a later release.
    """
    offset = _BATCH.size
    while offset < len(data):
        kind, length = _COMMAND.unpack_from(data, offset)
        offset += _COMMAND.size
        end = offset + length
        caller: Identity | None = None
        if kind & _SIGNED:
            caller, offset = Identity.decode(data, offset)
        command, parse = _PARSERS.get(kind & ~_SIGNED) or _unknown(kind)
        if kind & ENVELOPED:
            write = WriteRequest.FromString(data[offset:end])
            yield command, parse(write.request), caller, write
        else:
            yield command, parse(data[offset:end]), caller, None
        offset = end
