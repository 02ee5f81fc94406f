"""del: delete keys."""

import os
import time

from pykvctl.commands.get import check_range_flags
from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.terminal.hints import hint_at_prefix
from pykvd.common.etcd.methods import DELETE_RANGE
from pykvd.common.flags.values import BOOL, STRING
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

# Seconds in which the user can cancel `del A B` without --range, which deletes a whole range: the
# user may have meant just the two keys.
SECOND_THOUGHTS_S = 2


def delete_request(
    args: list[str], *, prefix: bool, from_key: bool, prev_kv: bool
) -> rpc.DeleteRangeRequest:
    """The request that the arguments and flags of del describe."""
    if not 1 <= len(args) <= 2:
        raise BadArgumentsError(
            "del command needs one argument as key and an optional argument as range_end"
        )
    check_range_flags(args, prefix=prefix, from_key=from_key)
    end = os.fsencode(args[1]) if len(args) > 1 else b""
    key, range_end = key_range(os.fsencode(args[0]), end, prefix=prefix, from_key=from_key)
    return rpc.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)


@command(
    "del",
    usage="del [options] <key> [range_end]",
    short_help="Removes the specified key or range of keys [key, range_end)",
)
@flag("--prefix", type=BOOL, default=False, help="Delete keys with matching prefix")
@flag("--from-key", type=BOOL, default=False, help="Delete keys greater than or equal to the key")
@flag("--prev-kv", type=BOOL, default=False, help="Print the deleted pairs")
@flag("--range", "is_range", type=BOOL, default=False, help="Delete a range without a delay")
@flag("--if-value", type=STRING, default=None, help="Only if this is the value; else exit 10")
def delete(
    session: Session,
    args: list[str],
    is_range: bool,
    prefix: bool,
    from_key: bool,
    prev_kv: bool,
    if_value: str | None,
) -> None:
    """Delete pairs and print how many."""
    request = delete_request(args, prefix=prefix, from_key=from_key, prev_kv=prev_kv)
    if if_value is not None:
        if len(args) > 1 or request.range_end:
            raise BadArgumentsError("--if-value is for one key")
        from pykvctl.tasks import conditions  # noqa: PLC0415  # a plain del does without

        write = rpc.RequestOp(request_delete_range=request)
        result = conditions.write_if_value(session, request.key, if_value, write)
        session.printer.delete(result.response_delete_range)
        return
    if len(args) > 1 and not is_range:
        session.streams.error_line(
            f"Warning: Keys between {quote(args[0])} and {quote(args[1])} will be deleted. "
            f"Please interrupt the command within next {SECOND_THOUGHTS_S} seconds to cancel. "
            "You can provide `--range` flag to avoid the delay."
        )
        time.sleep(SECOND_THOUGHTS_S)
    client = session.client

    response = client.unary(DELETE_RANGE, request, session.timeout_s)
    session.printer.delete(response)
    if not response.deleted:
        hint_at_prefix(session.streams, "del", args[0], is_range=bool(request.range_end))
