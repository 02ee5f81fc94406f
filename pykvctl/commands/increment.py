"""increment: add to a counter."""

import os

from pykvctl.commands.put import check_ttl
from pykvctl.connection.client import seconds
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvd.client.services import counters
from pykvd.common.flags.values import INT, SECONDS
from pykvd.pb import rpc_pb2 as rpc


@command(
    "increment",
    usage="increment [options] <key>",
    short_help="Atomically increments a counter, and prints its new value",
    help="The value is a 64-bit decimal integer; a missing key counts as 0.",
)
@flag("--by", type=INT, default=1, help="The amount; it may be negative")
@flag("--ttl", type=SECONDS, default=0, help="TTL of the key, if this command creates it")
def increment(session: Session, args: list[str], by: int, ttl: int) -> None:
    """Increment a counter and print its value; formats such as JSON print the whole pair."""
    if len(args) != 1 or not args[0]:
        raise BadArgumentsError("increment command needs one argument as key; --by sets the amount")
    check_ttl(ttl)
    client = session.client
    key = os.fsencode(args[0])
    timeout = seconds(session.timeout_s)
    count = client.run(counters.increment(client.engine, key, by, ttl or None, timeout))
    if session.printer.name in {"simple", "table"}:
        session.streams.line(str(count.value))
        return
    response = rpc.RangeResponse(header=count.header, count=1)
    response.kvs.add(key=key, value=b"%d" % count.value, mod_revision=count.header.revision)
    session.printer.get(response)
