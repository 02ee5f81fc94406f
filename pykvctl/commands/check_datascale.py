"""check datascale: the memory that a member needs for a given number of pairs."""

from typing import TYPE_CHECKING

from pykvctl.errors import ReportedError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks.checking import delete_keys, load_name, reclaim, refuse_keys, show_errors
from pykvctl.tasks.checking import wait_until as wait_with_bar
from pykvctl.terminal.interrupts import interruptible, uninterrupted
from pykvd.common.flags.values import BOOL, STRING
from pykvd.common.gotext.durations import SECOND

if TYPE_CHECKING:
    from pykvctl.tasks.checking import Done
    from pykvctl.tasks.load import Results

KEY_BYTES = 512
VALUE_BYTES = 512
METRIC = "process_resident_memory_bytes"
MEGABYTE = 1 << 20

# The number of key-value pairs and of clients, by the name of the workload.
WORKLOADS = {"s": (10_000, 50), "m": (100_000, 200), "l": (1_000_000, 500), "xl": (3_000_000, 1000)}


@command(
    "datascale",
    usage="datascale [options]",
    short_help="Check the memory usage of holding data for different workloads on a given "
    "server endpoint.",
    help="With several endpoints it measures the memory of the first. Ctrl-C stops it early.",
)
@flag(
    "--load",
    type=STRING,
    default="s",
    help="Workload: s(small), m(medium), l(large), xl(xLarge)",
)
@flag(
    "--prefix", type=STRING, default="/etcdctl-check-datascale/", help="Prefix of the check's keys"
)
@flag("--auto-compact", type=BOOL, default=False, help="Compact storage afterwards")
@flag("--auto-defrag", type=BOOL, default=False, help="Defragment storage afterwards")
def datascale(
    session: Session,
    args: list[str],  # noqa: ARG001
    load: str,
    prefix: str,
    auto_compact: bool,
    auto_defrag: bool,
) -> None:
    """Write the workload, report how much the member's memory grew, and delete the keys."""
    pairs, clients = WORKLOADS[load_name(load)]
    refuse_keys(session, prefix, f"etcdctl del --prefix {prefix}")
    before = _memory(session, "before")
    session.streams.line(
        f"Start data scale check for work load [{pairs} key-value pairs, "
        f"{KEY_BYTES + VALUE_BYTES} bytes per key-value, {clients} concurrent clients]."
    )
    with uninterrupted():
        results = write(session, prefix, pairs, clients)
        try:
            after = _memory(session, "after")
        finally:
            revision = delete_keys(session, prefix)
    reclaim(session, revision, compact=auto_compact, defrag=auto_defrag)
    show_errors(session, results)
    if results.errors:
        raise ReportedError
    used = (after - before) / MEGABYTE
    session.streams.line(f"PASS: Approximate system memory used : {used:.2f} MB.")


def write(session: Session, prefix: str, pairs: int, clients: int) -> "Results":
    """Write the given number of key-value pairs as fast as the server accepts them."""
    from pykvctl.tasks.load import Load, Pace  # noqa: PLC0415  # slow to import

    load = Load(prefix.encode("utf-8", "surrogateescape"), KEY_BYTES, VALUE_BYTES, clients)

    def wait(answered: "Done") -> None:
        try:
            with interruptible():
                wait_with_bar(session, lambda: answered() >= pairs, pairs, answered)
        except KeyboardInterrupt:
            return

    return load.run(session.client, Pace(count=pairs), wait)


def _memory(session: Session, when: str) -> float:
    """Return the resident bytes of the first endpoint's member; ReportedError if unknown."""
    # Import late, because this loads the HTTP modules, which is slow.
    from pykvctl.connection.metrics import read_metrics  # noqa: PLC0415

    timeout_s = session.flags.dial_timeout / SECOND
    size = read_metrics(session.client.endpoints[0], session.flags, timeout_s).get(METRIC, 0.0)
    if not size:
        session.streams.line(f"FAIL: Could not read {METRIC} {when} the put operations.")
        raise ReportedError
    return size
