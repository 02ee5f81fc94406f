"""snapshot get, verify and salvage: look into a saved file without a server."""

import os
from dataclasses import asdict, replace
from pathlib import Path

from pykvctl.commands.data_dir import print_verification
from pykvctl.commands.get import check_range_flags
from pykvctl.commands.snapshot_input import display_name, snapshot_input, unpack_limit
from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvd.common.files.directories import path_meant
from pykvd.common.flags.values import BOOL, INT
from pykvd.pb import rpc_pb2 as rpc


@command(
    "get",
    usage="get <filename> [options] [key] [range_end]",
    short_help="Reads keys of a saved snapshot",
    help="The file is a snapshot of pykvd or of etcd, or the data file of a stopped member.\n"
    "Without a key all are read.",
)
@flag("--prefix", type=BOOL, default=False, help="Get keys with matching prefix")
@flag(
    "--from-key", type=BOOL, default=False, help="Get keys greater than or equal to the given key"
)
@flag("--rev", type=INT, default=0, help="Read at this revision of the store")
@flag("--limit", type=INT, default=0, help="Maximum number of results")
@flag("--keys-only", type=BOOL, default=False, help="Get only the keys")
@flag("--print-value-only", type=BOOL, default=False, help="Print only values (simple format)")
@unpack_limit
def get(
    session: Session,
    /,
    args: list[str],
    prefix: bool,
    from_key: bool,
    rev: int,
    limit: int,
    keys_only: bool,
    print_value_only: bool,
    max_unpacked_bytes: int,
) -> None:
    """Read pairs of a file and print them."""
    if not 1 <= len(args) <= 3:
        raise BadArgumentsError("snapshot get expects a filename, a key and perhaps a range_end")
    words = [os.fsencode(word) for word in args[1:]]
    check_range_flags(args[1:], prefix=prefix, from_key=from_key)
    if rev < 0 or limit < 0:
        raise BadArgumentsError("--rev and --limit cannot be negative")
    key, end = key_range(*(words or [b""]), prefix=prefix, from_key=from_key or not words)
    printer = session.printer
    if print_value_only and printer.name != "simple":
        raise BadArgumentsError("print-value-only is only for `--write-out=simple`")
    from pykvd.offline.snapshot_range import snapshot_range  # noqa: PLC0415

    request = rpc.RangeRequest(
        key=key, range_end=end, revision=rev, limit=limit, keys_only=keys_only
    )
    with snapshot_input(session, args[0], max_unpacked_bytes) as file:
        response = snapshot_range(file, request)
    printer.get(response, value_only=print_value_only)


@command(
    "verify",
    usage="verify <filename>",
    short_help="Checks every record of a saved snapshot",
    help="Reads every record and changes nothing. If it finds corruption it prints what to do\n"
    "and exits with status 1, as it does for a truncated or wrong checksum.",
)
@unpack_limit
def verify(session: Session, args: list[str], max_unpacked_bytes: int) -> None:
    """Check a file and print the findings."""
    if len(args) != 1:
        raise BadArgumentsError("snapshot verify requires exactly one argument")
    printer = session.printer
    from pykvd.offline.verify import verify_snapshot  # noqa: PLC0415

    with snapshot_input(session, args[0], max_unpacked_bytes) as file:
        found = verify_snapshot(file)
    name = display_name(args[0])
    found.findings = [replace(each, file=name) for each in found.findings]
    print_verification(printer, name, found)


@command(
    "salvage",
    usage="salvage <filename> <new filename>",
    short_help="Recovers the intact data of a corrupt store, and lists the losses",
    help="The file is the data file of a stopped member, or a snapshot. The new snapshot has the\n"
    "newest value of each key, leases, users, roles and quotas; `snapshot restore` takes it.",
)
@unpack_limit
def salvage(session: Session, args: list[str], max_unpacked_bytes: int) -> None:
    """Write the intact data of a corrupt store to a new snapshot, and print what was lost."""
    if len(args) != 2:
        raise BadArgumentsError("snapshot salvage expects two arguments <filename> <new filename>")
    printer = session.printer
    target = Path(path_meant(args[1]))
    from pykvd.offline.salvage import salvage as save  # noqa: PLC0415

    with snapshot_input(session, args[0], max_unpacked_bytes, near=target.parent) as file:
        saved = save(file, target)
    lines = [f"lost: {each}" for each in saved.losses] or ["nothing is lost but earlier revisions"]
    lines.append(f"Snapshot of {saved.keys} keys at revision {saved.revision} saved at {target}")
    printer.report(lines, asdict(saved))
