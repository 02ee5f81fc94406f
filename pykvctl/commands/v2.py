"""set, mk, update, rm, ls: the commands of etcd's v2 client, on v3.

Keys are used as they are typed, so that `set os linux` and then `get os` work; where v2 had
directories, `/` separates names here. Texts and exit statuses are those of the v2 client.
"""

import os
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, NoReturn

from pykvctl.commands.put import check_ttl, read_value
from pykvctl.connection.cluster import fall_back
from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range, prefix_end
from pykvctl.errors import ExitCode, ReportedError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvd.client.inputs.requests import set_ttl
from pykvd.client.services.listing import Listing
from pykvd.common.etcd.methods import RANGE, TXN
from pykvd.common.flags.values import BOOL, INT, LIST, SECONDS, STRING, Option
from pykvd.common.gotext.quoting import visible
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvctl.connection.client import Client

#: Exit status if the server refuses a request; 1 is for wrong arguments.
REFUSED = ExitCode.BAD_FEATURE

#: The flag --peers, which every command of etcd's v2 client accepted.
PEERS = Option(["-C", "--peers"], type=LIST, default=[], help="Old name of --endpoints")

_TTL = flag("--ttl", type=SECONDS, default=0, help="Seconds after which the key is deleted")


def use_peers(session: Session, peers: list[str]) -> None:
    """Talk to the addresses of `--peers`, if there are any."""
    if peers and "url" in session.given:
        fail(session, "give either --url or --peers")
    if peers:
        session.follows_url_variable = False
        session.endpoints = session.reach(peers)


def fail(session: Session, text: str, exit_code: ExitCode = ExitCode.ERROR) -> NoReturn:
    """Print an error as etcd's v2 client did, with two blanks after "Error:", and exit."""
    session.streams.error_line(f"Error:  {text}")
    raise ReportedError(exit_code)


def _refuse(session: Session, code: int, message: str, cause: bytes, revision: int) -> NoReturn:
    text = cause.decode("utf-8", "surrogateescape")
    fail(session, f"{code}: {message} ({text}) [{revision}]", REFUSED)


def _key(session: Session, args: list[str]) -> bytes:
    if not args:
        fail(session, "key required")
    return os.fsencode(args[0])


def _value(session: Session, args: list[str]) -> bytes:
    value = os.fsencode(args[1]) if len(args) > 1 else read_value(session)
    if not value and len(args) < 2:
        fail(session, "value required")
    return value


def _exists(key: bytes) -> rpc.Compare:
    return rpc.Compare(
        key=key, target=rpc.Compare.CREATE, result=rpc.Compare.GREATER, create_revision=0
    )


def _conditions(key: bytes, value: str | None, index: int | None) -> list[rpc.Compare]:
    """Return the compares for the v2 flags --[swap-]with-value and --[swap-]with-index.

    Unlike in etcd's v2 client, an empty value and the index 0 are conditions too. They come from a
    script's variables, and the script does not mean to write whatever the key holds.
    """
    conditions = []
    if value is not None:
        conditions.append(
            rpc.Compare(
                key=key,
                target=rpc.Compare.VALUE,
                result=rpc.Compare.EQUAL,
                value=os.fsencode(value),
            )
        )
    if index is not None:
        conditions.append(
            rpc.Compare(
                key=key, target=rpc.Compare.MOD, result=rpc.Compare.EQUAL, mod_revision=index
            )
        )
    return conditions


def _transact(
    session: Session, compare: list[rpc.Compare], *success: rpc.RequestOp
) -> tuple[rpc.TxnResponse, kvpb.KeyValue | None]:
    """Run a transaction; return its response and, if it failed, the compared key's present pair."""
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=compare[0].key)) if compare else None
    request = rpc.TxnRequest(compare=compare, success=success, failure=[read] if read else [])
    response = session.client.unary(TXN, request, session.timeout_s)
    if response.succeeded:
        return response, None
    found = response.responses[0].response_range.kvs
    return response, found[0] if found else None


def _write(
    session: Session, args: list[str], compare: list[rpc.Compare], ttl: int
) -> tuple[rpc.TxnResponse, kvpb.KeyValue | None]:
    """Put the pair of the arguments if all of `compare` holds, and print its value."""
    key = _key(session, args)
    value = _value(session, args)
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value))
    if ttl > 0:
        check_ttl(ttl)
        set_ttl(put.request_put, ttl)
    response, present = _transact(session, compare, put)
    if response.succeeded:
        session.streams.write(value + b"\n")
    return response, present


def _compare_failed(
    session: Session, present: kvpb.KeyValue, value: str | None, index: int | None, revision: int
) -> NoReturn:
    pairs = []
    if value is not None and os.fsencode(value) != present.value:
        pairs.append(b"%b != %b" % (os.fsencode(value), present.value))
    if index is not None and index != present.mod_revision:
        pairs.append(b"%d != %d" % (index, present.mod_revision))
    _refuse(session, 101, "Compare failed", b"[%b]" % b" ".join(pairs), revision)


@command("set", usage="set [options] <key> [value]", short_help="v2: sets a key", params=[PEERS])
@_TTL
@flag("--swap-with-value", type=STRING, default=None, help="Only if this is the value")
@flag("--swap-with-index", type=INT, default=None, help="Only if this is the mod revision")
def set_key(
    session: Session,
    args: list[str],
    ttl: int,
    swap_with_value: str | None,
    swap_with_index: int | None,
    peers: list[str],
) -> None:
    """Put a pair and print its value."""
    use_peers(session, peers)
    key = _key(session, args)
    compare = _conditions(key, swap_with_value, swap_with_index)
    response, present = _write(session, args, compare, ttl)
    if response.succeeded:
        return
    revision = response.header.revision
    if present is None:
        _refuse(session, 100, "Key not found", key, revision)
    _compare_failed(session, present, swap_with_value, swap_with_index, revision)


@command("mk", usage="mk [options] <key> [value]", short_help="v2: creates a key", params=[PEERS])
@_TTL
def make_key(session: Session, args: list[str], ttl: int, peers: list[str]) -> None:
    """Put a pair whose key does not exist yet, and print its value."""
    use_peers(session, peers)
    key = _key(session, args)
    absent = rpc.Compare(
        key=key, target=rpc.Compare.CREATE, result=rpc.Compare.EQUAL, create_revision=0
    )
    response, _ = _write(session, args, [absent], ttl)
    if not response.succeeded:
        _refuse(session, 105, "Key already exists", key, response.header.revision)


@command(
    "update",
    usage="update [options] <key> [value]",
    short_help="v2: updates an existing key",
    params=[PEERS],
)
@_TTL
def update_key(session: Session, args: list[str], ttl: int, peers: list[str]) -> None:
    """Put a pair whose key exists, and print its value."""
    use_peers(session, peers)
    key = _key(session, args)
    response, _ = _write(session, args, [_exists(key)], ttl)
    if not response.succeeded:
        _refuse(session, 100, "Key not found", key, response.header.revision)


@command("rm", usage="rm [options] <key>", short_help="v2: removes a key", params=[PEERS])
@flag("-r", "--recursive", type=BOOL, default=False, help="Also all keys under <key>/")
@flag("--with-value", type=STRING, default=None, help="Only if this is the value")
@flag("--with-index", type=INT, default=None, help="Only if this is the mod revision")
def remove(
    session: Session,
    args: list[str],
    recursive: bool,
    with_value: str | None,
    with_index: int | None,
    peers: list[str],
) -> None:
    """Delete a key and print the value it had; with `--recursive` delete what lies below too."""
    use_peers(session, peers)
    key = _key(session, args)
    conditions = _conditions(key, with_value, with_index)
    # As in etcd v2, a condition is about one key, and so deletes nothing below it.
    if recursive and not conditions:
        _remove_below(session, key)
        return
    delete = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, prev_kv=True))
    response, present = _transact(session, [_exists(key), *conditions], delete)
    revision = response.header.revision
    if response.succeeded:
        before = response.responses[0].response_delete_range.prev_kvs[0].value
        session.streams.write(b"\n" if conditions else b"PrevNode.Value: %b\n" % before)
    elif present is not None:
        _compare_failed(session, present, with_value, with_index, revision)
    elif _is_directory(session, key):
        _refuse(session, 102, "Not a file", key, revision)
    else:
        _refuse(session, 100, "Key not found", key, revision)


def _remove_below(session: Session, key: bytes) -> None:
    base = _base(key)
    if base in {b"", b"/"}:
        _refuse(session, 107, "Root is read only", key or b"/", 0)
    requests = [
        rpc.DeleteRangeRequest(key=base[:-1]),
        rpc.DeleteRangeRequest(key=base, range_end=prefix_end(base)),
    ]
    operations = [rpc.RequestOp(request_delete_range=request) for request in requests]
    response, _ = _transact(session, [], *operations)
    if not any(each.response_delete_range.deleted for each in response.responses):
        _refuse(session, 100, "Key not found", key, response.header.revision)


def _base(key: bytes) -> bytes:
    """Return `key` with one trailing slash, the prefix of its children; empty stays empty."""
    return key.rstrip(b"/") + b"/" if key else b""


def _is_directory(session: Session, key: bytes) -> bool:
    base = _base(key)
    pages = Pages(session.client, (base, prefix_end(base)), session.timeout_s, keys_only=True)
    return next(iter(pages), None) is not None


@command("ls", usage="ls [options] [key]", short_help="Lists one level of keys", params=[PEERS])
@flag("--sort", type=BOOL, default=False, help="Ignored: keys are always sorted")
@flag("-r", "--recursive", type=BOOL, default=False, help="List all levels")
@flag("-p", "mark", type=BOOL, default=False, help="Append a slash to names with keys below")
@flag("-q", "--quorum", type=BOOL, default=False, help="Ignored: reads always use a quorum")
def list_keys(
    session: Session,
    /,
    args: list[str],
    recursive: bool,
    mark: bool,
    peers: list[str],
    **_accepted: Any,
) -> None:
    """List the names below a key."""
    use_peers(session, peers)
    key = os.fsencode(args[0]) if args else b""

    def write_names(client: "Client", *, serializable: bool) -> None:
        names = _list(session, client, key, deep=recursive, mark=mark, serializable=serializable)
        if session.streams.stdout.isatty():
            names = [visible(name.decode("utf-8", "surrogateescape")).encode() for name in names]
        session.streams.write(b"".join(name + b"\n" for name in names))

    try:
        write_names(session.client, serializable=False)
    except RequestError as error:
        write_names(fall_back(session, str(error)).client, serializable=True)
        raise ReportedError from None


def _list(
    session: Session, client: "Client", key: bytes, *, deep: bool, mark: bool, serializable: bool
) -> list[bytes]:
    """The names below a key, or the key itself if there are none."""

    def read(bounds: tuple[bytes, bytes]) -> Pages:
        return Pages(client, bounds, session.timeout_s, keys_only=True, serializable=serializable)

    base = _base(key)
    keys: Iterable[bytes]
    if deep:
        keys = (pair.key for pair in read(key_range(base, prefix=True)))
    else:
        keys = _children(client, Listing(base, serializable=serializable), session.timeout_s)
    names = list(names_below(keys, base, deep=deep, mark=mark))
    if names or not base:
        return names
    own = read((key, b""))
    if next(iter(own), None) is None:
        _refuse(session, 100, "Key not found", key, own.newest)
    return [key]


def _children(client: "Client", listing: Listing, timeout_s: float) -> list[bytes]:
    """Read the pages of a listing, all at one revision."""
    request = listing.request
    while True:
        page = client.unary(RANGE, request, timeout_s)
        request.revision = request.revision or page.header.revision
        listing.add([pair.key for pair in page.kvs], page.count)
        if not (page.more and page.kvs):
            return listing.children


def names_below(keys: Iterable[bytes], base: bytes, *, deep: bool, mark: bool) -> Iterator[bytes]:
    """Yield each distinct path below `base`; with `mark`, paths with children end with a slash."""
    seen: set[bytes] = set()
    for key in keys:
        rest = key[len(base) :]
        # If the key continues with a slash after the listed prefix, treat that slash as part of the
        # first name and not as a separator.
        root = base + b"/" if rest.startswith(b"/") else base
        parts = key[len(root) :].split(b"/")
        for depth in range(1, len(parts) + 1 if deep else 2):
            path = root + b"/".join(parts[:depth])
            if mark and depth < len(parts):
                path += b"/"
            if path not in seen:
                seen.add(path)
                yield path
