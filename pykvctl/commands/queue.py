"""queue: count the items of a queue, list those that have failed, and put them back."""

import os
from collections.abc import Sequence
from itertools import islice

from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import Group, flag
from pykvctl.output.json import pair_to_json
from pykvctl.output.table import draw_table
from pykvctl.session import Session
from pykvctl.tasks.queues import NamedQueue
from pykvctl.terminal.fancy import progress_of_keys
from pykvctl.terminal.interrupts import interruptible
from pykvd.client.values import DeadLetter
from pykvd.common.flags.values import BOOL, INT, STRING
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import quote, unquote
from pykvd.common.terminals import is_fancy

#: On a terminal, the value of a failed item is truncated to this many bytes.
SHOWN_BYTES = 200
_COLUMNS = "key", "value", "error", "host", "pid"

queue = Group("queue", short_help="Shows the queues of the Python client, and retries failed items")

_namespace = flag(
    "--namespace", type=STRING, default="", help="The prefix that the program passes to namespace()"
)


@queue.command(
    "status",
    usage="status [options] <name>",
    short_help="Counts the waiting, claimed, delayed and failed items of a queue",
    help="The name is that of queue() or priority_queue().",
)
@_namespace
def status(session: Session, args: list[str], namespace: str) -> None:
    """Print the numbers of a queue's waiting, claimed, delayed and failed items."""
    named = _open(session, args, namespace)
    counts = named.counts()
    if session.printer.name == "table":
        _table(session, counts._fields, [list(map(str, counts))])
    else:
        states = counts._asdict()
        session.printer.report((f"{state}\t{count}" for state, count in states.items()), states)
    named.warn_of_wrong_name()


@queue.command(
    "failed",
    usage="failed [options] <name>",
    short_help="Lists the dead letters: items that failed their last attempt",
    help='One line per item: its key and its value, in quotes. Pass the key to "queue retry", or\n'
    'without the quotes to "del", which drops the item. On a terminal long values are\n'
    'truncated; "get" prints them in full. An item that failed in work() also has its\n'
    "error, and its worker's host and process ID.",
)
@_namespace
@flag("--limit", type=INT, default=0, help="Maximum number of items (0: all)")
def failed(session: Session, args: list[str], namespace: str, limit: int) -> None:
    """Print the keys, values and errors of a queue's failed items."""
    if limit < 0:
        raise BadArgumentsError("--limit must not be negative")
    named = _open(session, args, namespace)
    items = islice(named.failed(), limit or None)
    rows = (_row(session, named, item) for item in items)
    if session.printer.name == "json":
        pairs = [_json(named, item) for item in items]
        count = named.failed_count
        session.printer.report((), {"items": pairs, "count": count, "more": 0 < limit < count})
    elif session.printer.name == "table":
        found = list(rows)
        columns = _COLUMNS[: max(map(len, found), default=2)]
        _table(session, columns, [row + [""] * (len(columns) - len(row)) for row in found])
    else:
        session.printer.report(map("\t".join, rows), None)
    if 0 < limit < named.failed_count and session.printer.name != "json":
        session.warn(f"--limit shows only {limit} of {named.failed_count} failed items")
    if not named.failed_count:
        named.warn_of_wrong_name()


def _row(session: Session, named: NamedQueue, item: DeadLetter) -> list[str]:
    """Return the cells of `_COLUMNS` that a failed item has."""
    # Print each key with its namespace, because `get` and `del` take whole keys.
    row = [_quoted(session, named.namespace + item.key), _shown_value(session, item.value)]
    texts = [text for text in (item.error, item.host) if text is not None]
    row += [quote(text.encode(errors="backslashreplace")) for text in texts]
    return row if item.pid is None else [*row, str(item.pid)]


def _json(named: NamedQueue, item: DeadLetter) -> dict[str, object]:
    pair = pair_to_json(item._replace(key=named.namespace + item.key), keys_only=False)
    assert isinstance(pair, dict)
    record = {"error": item.error, "host": item.host, "pid": item.pid}
    return {**pair, **{name: value for name, value in record.items() if value is not None}}


def _quoted(session: Session, data: bytes) -> str:
    if session.printer.hex:
        return '"' + "".join(f"\\x{byte:02x}" for byte in data) + '"'
    return quote(data)


def _shown_value(session: Session, value: bytes) -> str:
    if len(value) > SHOWN_BYTES and is_fancy(session.streams.stdout, session.environ):
        return f"{_quoted(session, value[:SHOWN_BYTES])}... ({human_bytes(len(value))})"
    return _quoted(session, value)


@queue.command(
    "retry",
    usage="retry [options] <name> (<key> | --all)",
    short_help="Requeues failed items",
    help='Takes a key from "queue failed". The item keeps its priority, resets its attempts, and\n'
    "gets a new key at the back of the queue. --all skips items that fail while it runs;\n"
    "rerun it if it is interrupted.",
)
@_namespace
@flag("--all", type=BOOL, default=False, help="Requeue all failed items")
# The parameter `all` shadows a builtin because it is named after the flag --all.
def retry(session: Session, args: list[str], namespace: str, all: bool) -> None:  # noqa: A002
    """Requeue one or all failed items of a queue, and print their number."""
    if len(args) != (1 if all else 2):
        raise BadArgumentsError("queue retry needs the name of a queue, and either a key or --all")
    if all:
        _retry_all(session, _open(session, args, namespace))
        return
    key = _key(args[1])
    named = _open(session, args[:1], namespace)
    if not named.retry_key(key):
        named.warn_of_wrong_name()
        raise CommandError(
            f"the queue {quote(args[0])} has no failed item {quote(key)}",
            hint='"pykvctl queue failed" lists the keys',
        )
    _report_retried(session, named, 1)


def _retry_all(session: Session, named: NamedQueue) -> None:
    retried = 0
    try:
        with interruptible(), progress_of_keys(session, "putting back", unit="items") as progress:
            for item in named.failed():
                if named.retry(item):
                    retried += 1
                progress(retried, named.failed_count)
    except KeyboardInterrupt:
        _report_retried(session, named, retried)
        session.warn("interrupted, perhaps after one more item; run the command again for the rest")
        raise
    except Exception:
        if retried:
            _report_retried(session, named, retried)
        raise
    _report_retried(session, named, retried)
    if not named.failed_count:
        named.warn_of_wrong_name()


def _report_retried(session: Session, named: NamedQueue, count: int) -> None:
    if session.printer.name == "json":
        session.printer.report((), {"retried": count})
    else:
        session.streams.line(f"put back {count} {'item' if count == 1 else 'items'}")
    named.warn_of_lost_names()


def _open(session: Session, args: list[str], namespace: str) -> NamedQueue:
    if len(args) != 1 or not args[0]:
        raise BadArgumentsError("queue command needs the name of one queue")
    if session.printer.name not in {"simple", "table", "json"}:
        session.printer.unsupported()
    return NamedQueue(session, os.fsencode(args[0]), os.fsencode(namespace))


def _key(word: str) -> bytes:
    """Parse a key argument, either literal or in the quoted form that `queue failed` prints."""
    key = os.fsencode(word)
    try:
        return unquote(key[1:-1]) if key.startswith(b'"') and key.endswith(b'"') else key
    except ValueError:
        raise BadArgumentsError("the key in quotes has an invalid escape") from None


def _table(session: Session, columns: Sequence[str], rows: list[list[str]]) -> None:
    session.streams.write(draw_table(columns, rows).encode())
