"""Applies entries of etcd's log to a store that was converted from its database.

It uses the state machine of pykvd's members, with only the keys that the entries may change, so
that memory does not grow with the store.
"""

import threading
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import bcrypt
from google.protobuf.message import DecodeError, Message

from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.pb.etcd_files_pb2 import Entry, Request
from pykvd.pb.rpc_pb2 import (
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    RequestOp,
    TxnRequest,
)
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.store import Store

COMMANDS = {
    "put": Command.PUT,
    "delete_range": Command.DELETE_RANGE,
    "txn": Command.TXN,
    "compaction": Command.COMPACT,
    "lease_grant": Command.LEASE_GRANT,
    "lease_revoke": Command.LEASE_REVOKE,
    "lease_checkpoint": Command.LEASE_CHECKPOINT,
    "alarm": Command.ALARM,
    "auth_enable": Command.AUTH_ENABLE,
    "auth_disable": Command.AUTH_DISABLE,
    "auth_user_add": Command.USER_ADD,
    "auth_user_delete": Command.USER_DELETE,
    "auth_user_change_password": Command.USER_CHANGE_PASSWORD,
    "auth_user_grant_role": Command.USER_GRANT_ROLE,
    "auth_user_revoke_role": Command.USER_REVOKE_ROLE,
    "auth_role_add": Command.ROLE_ADD,
    "auth_role_delete": Command.ROLE_DELETE,
    "auth_role_grant_permission": Command.ROLE_GRANT_PERMISSION,
    "auth_role_revoke_permission": Command.ROLE_REVOKE_PERMISSION,
}
#: etcd's shortest TTL, in seconds, with its default election timeout.
MIN_LEASE_TTL = 2
_NORMAL = 0
#: The replay commits after this many records, as a running server does.
_COMMIT_RECORDS = 10_000
_BCRYPT_COST = 10


def replay(directory: Path, entries: Sequence[Entry]) -> int:
    """Apply entries to the store in `directory`, synced; returns how many changed something.

    Entries that etcd refused are refused here too. Raises OSError and lmdb.Error if it cannot be
    written.
    """
    requests = [found for entry in entries if (found := _request_of(entry))]
    if not requests:
        return 0
    with editing(directory, _touched(requests)) as (store, commit):
        applier = Applier(
            store, HeaderEncoder(0, 0), min_lease_ttl=MIN_LEASE_TTL, clock=lambda: 0.0
        )
        applier.load()
        applied = 0
        for request in requests:
            if _apply(applier, request):
                applied += 1
            if store.backend.pending_records >= _COMMIT_RECORDS:
                commit()
        commit()
    return applied


@contextmanager
def editing(
    directory: Path, wanted: Callable[[bytes], bool]
) -> Iterator[tuple[Store, Callable[[], None]]]:
    """Open the store in `directory` for editing, with only the `wanted` keys in its index.

    Yields the store, and a function that commits and syncs.
    """
    failures: list[BaseException] = []
    done = threading.Event()

    def fail(error: BaseException) -> None:
        failures.append(error)
        done.set()

    backend = Backend(Environment(directory), post=lambda work: work(), on_failure=fail)

    def commit() -> None:
        done.clear()
        backend.commit(done.set)
        done.wait()
        if failures:
            raise failures[0]

    try:
        store = Store(backend)
        store.load(wanted)
        yield store, commit
    finally:
        backend.close()


def _request_of(entry: Entry) -> Request | None:
    """The request in an entry, unless it is about members or from the v2 API."""
    if entry.type != _NORMAL or not entry.data:
        return None
    try:
        request = Request.FromString(entry.data)
    except DecodeError:
        # Skip the entry: up to etcd 3.4, members publish their names with requests of the v2 API,
        # which do not parse as a `Request`.
        return None
    return None if request.v2 else request


def _apply(applier: Applier, request: Request) -> bool:
    header = request.header
    caller = Identity(header.username, header.auth_revision) if header.username else None
    for name, command in COMMANDS.items():
        if request.HasField(name):
            message: Message = getattr(request, name)
            _hash_password(message, header.id)
            try:
                applier.apply(command, message, caller)
            except RpcError:
                return False
            return True
    return False


def _hash_password(message: Message, request_id: int) -> None:
    """Hash a password that etcd 3.4 logged as plain text; gives the same hash on all members."""
    if not isinstance(message, AuthUserAddRequest | AuthUserChangePasswordRequest):
        return
    if not message.password or message.hashedPassword:
        return
    salt = sha256(b"%d" % request_id).hexdigest()[:21].encode()
    hashed = bcrypt.hashpw(message.password.encode(), b"$2b$%d$%b." % (_BCRYPT_COST, salt))
    message.hashedPassword = b64encode(hashed).decode()


def _touched(requests: Iterable[Request]) -> Callable[[bytes], bool]:
    """Return a function that tells whether the requests may read or change a key.

    Changes through a key's lease do not count.
    """
    spans = {span for request in requests for span in _spans(request)}
    single = {key for key, end in spans if not end}
    ranges = [(key, end) for key, end in spans if end]

    def holds(key: bytes) -> bool:
        return key in single or any(
            first <= key and (end == FROM_KEY or key < end) for first, end in ranges
        )

    return holds


def _spans(request: Request) -> Iterator[tuple[bytes, bytes]]:
    if request.HasField("put"):
        yield request.put.key, b""
    elif request.HasField("delete_range"):
        yield request.delete_range.key, request.delete_range.range_end
    elif request.HasField("txn"):
        yield from _txn_spans(request.txn)


def _txn_spans(txn: TxnRequest) -> Iterator[tuple[bytes, bytes]]:
    """The ranges that a transaction compares or changes; reads have no effect."""
    for compare in txn.compare:
        yield compare.key, compare.range_end
    ops: list[RequestOp] = [*txn.success, *txn.failure]
    for op in ops:
        if op.HasField("request_put"):
            yield op.request_put.key, b""
        elif op.HasField("request_delete_range"):
            yield op.request_delete_range.key, op.request_delete_range.range_end
        elif op.HasField("request_txn"):
            yield from _txn_spans(op.request_txn)
