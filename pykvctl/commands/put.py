"""put: write a key."""

import os
from collections.abc import Callable

from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvd.client.inputs.arguments import MAX_TTL
from pykvd.client.inputs.requests import set_ttl
from pykvd.common.etcd.methods import PUT
from pykvd.common.flags.values import BOOL, SECONDS, STRING
from pykvd.common.gotext.numbers import parse_int
from pykvd.common.hints import ONE_VALUE
from pykvd.pb import rpc_pb2 as rpc


def put_request(
    args: list[str],
    read: Callable[[], bytes],
    *,
    lease: str,
    prev_kv: bool,
    ignore_value: bool,
    ignore_lease: bool,
    ttl: int = 0,
) -> rpc.PutRequest:
    """The request that the arguments and flags of put describe; a missing value is read."""
    missing = "put command needs 1 argument and input from stdin or 2 arguments"
    if not args:
        raise BadArgumentsError(missing)
    if ignore_value:
        if len(args) > 1:
            raise BadArgumentsError("put command needs only 1 argument when 'ignore-value' is set")
        value = b""
    elif len(args) > 1:
        value = os.fsencode(args[1])
    else:
        value = read()
        if not value:
            raise BadArgumentsError(missing)
    try:
        lease_id = parse_int(lease, 16)
    except ValueError as error:
        raise BadArgumentsError(f"bad lease ID ({error}), expecting ID in Hex") from None
    request = rpc.PutRequest(
        key=os.fsencode(args[0]),
        value=value,
        lease=lease_id,
        prev_kv=prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )
    if ttl:
        check_ttl(ttl)
        if lease_id or ignore_lease:
            raise BadArgumentsError("--ttl cannot be given with --lease or --ignore-lease")
        set_ttl(request, ttl)
    return request


def read_value(session: Session, most: int = -1) -> bytes:
    """Read a value from standard input; on a terminal say so first, or put would seem to hang."""
    streams = session.streams
    if streams.stdin.isatty():
        from pykvctl.terminal.platforms import END_OF_INPUT  # noqa: PLC0415 - slow to import

        hint(
            streams,
            f"waiting for the value on standard input; {END_OF_INPUT} on a new line ends it",
        )
    return streams.stdin.read(most)


def check_ttl(ttl: int) -> None:
    """Refuse a --ttl that no lease can have; 0 stands for none."""
    if not 0 <= ttl <= MAX_TTL:
        raise BadArgumentsError(f"--ttl must be between 1 and {MAX_TTL} seconds")


@command(
    "put",
    usage="put [options] <key> <value>",
    short_help="Puts the given key into the store",
    help="Without <value> the value is read from standard input, as it is.\n"
    "A value that starts with '-' must follow '--'. A put without --ttl removes the key's TTL,\n"
    "except with --if-value.",
)
@flag("--lease", type=STRING, default="0", help="Lease ID (in hexadecimal) to attach to the key")
@flag(
    "--ttl",
    type=SECONDS,
    default=0,
    help="Delete the key after 90 (seconds), 10m or 2d",
)
@flag("--prev-kv", type=BOOL, default=False, help="Print the previous pair")
@flag("--ignore-value", type=BOOL, default=False, help="Keep the current value")
@flag("--ignore-lease", type=BOOL, default=False, help="Keep the current lease")
@flag("--if-absent", type=BOOL, default=False, help="Only if the key is missing; else exit 10")
@flag("--if-value", type=STRING, default=None, help="Only if this is the value; else exit 10")
def put(
    session: Session, /, args: list[str], if_absent: bool, if_value: str | None, **flags: object
) -> None:
    """Write a key and its value to the store."""
    if if_absent and (if_value is not None or flags["ignore_value"] or flags["ignore_lease"]):
        raise BadArgumentsError(
            "--if-absent excludes --if-value, --ignore-value and --ignore-lease"
        )
    # An unquoted value with a blank shifts the arguments, and that mistake must not look like a no.
    if (if_absent or if_value is not None) and len(args) > 2:
        raise BadArgumentsError("put takes one key and one value: put quotes around each value")
    request = put_request(args, lambda: read_value(session), **flags)  # type: ignore[arg-type]
    if if_absent or if_value is not None:
        response = _put_if(session, request, if_value, has_ttl=bool(flags["ttl"]))
    else:
        response = session.client.unary(PUT, request, session.timeout_s)
    session.printer.put(response)
    if len(args) > 2:
        hint(session.streams, ONE_VALUE)


def _put_if(
    session: Session, request: rpc.PutRequest, expected: str | None, *, has_ttl: bool
) -> rpc.PutResponse:
    """Put if the key has the value `expected`, or for None if the key does not exist."""
    from pykvctl.tasks import conditions  # noqa: PLC0415  # a plain put does without

    if expected is None:
        return conditions.put_if_absent(session, request)
    # As in `compare_and_swap`, a key that is to expire must not become permanent.
    if not (request.lease or has_ttl):
        request.ignore_lease = True
    write = rpc.RequestOp(request_put=request)
    return conditions.write_if_value(session, request.key, expected, write).response_put
