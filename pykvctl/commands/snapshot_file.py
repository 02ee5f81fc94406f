"""snapshot status and restore: describe a saved file, and make a new member from it.

They do not need a server, so they ignore `--endpoints`.
"""

import shlex
from functools import partial
from pathlib import Path
from typing import Any

from pykvctl.commands.needed_quota import tell_quota_of_member
from pykvctl.commands.snapshot_input import snapshot_input, unpack_limit
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag, lock_timeout
from pykvctl.options.new_member import ALONE, new_member
from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.common.flags.values import BOOL, DATA_DIR, PATH, UINT
from pykvd.common.gotext.quoting import visible

_CALLER = "pykvctl/commands/snapshot_file.py"
_READING = "reading the snapshot"


@command(
    "status",
    usage="status <filename>",
    short_help="Gets backend snapshot status of a given file",
    help="Prints hash, revision, number of live keys and size; rejects a truncated or modified\n"
    "file.",
)
@unpack_limit
@lock_timeout
def status(session: Session, args: list[str], max_unpacked_bytes: int) -> None:
    """Print the hash, revision, key count and size of a snapshot file."""
    if len(args) != 1:
        raise BadArgumentsError("snapshot status requires exactly one argument")
    printer = session.printer
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.snapshot_file import snapshot_status  # noqa: PLC0415

    with (
        ProgressLine(session, _READING) as line,
        snapshot_input(session, args[0], max_unpacked_bytes) as file,
    ):
        found = snapshot_status(file, partial(_show_share, line, "checking the snapshot"))
    printer.snapshot_status(found)


@command(
    "restore",
    usage="restore <filename> [options]",
    short_help="Creates a pykvd data directory from a snapshot",
    help="The directory is for one member of a new cluster; etcd cannot start on it. Restore all\n"
    "members from the same file with the same --initial-cluster and --initial-cluster-token. The\n"
    "file may be etcd's; --from-data-dir takes the directory of a stopped etcd instead. The\n"
    "revision is raised, so that no client sees one twice; the history stays.",
)
@flag(
    "--bump-revision",
    type=UINT,
    default=None,
    help="Least revisions to skip (default 1000000000; 0 for etcd's files)",
)
@flag("--data-dir", type=DATA_DIR, default="", help="Directory to create (default NAME.etcd)")
@flag("--from-data-dir", type=DATA_DIR, default="", help="Data directory of a stopped etcd to read")
@flag("--from-wal-dir", type=PATH, default="", help="Its WAL, if it had a --wal-dir")
@new_member
@flag("--initial-memory-map-size", type=UINT, default=0, help="Ignored, for compatibility")
@flag(
    "--mark-compacted",
    type=BOOL,
    default=False,
    help="Discard the history too; requires --bump-revision",
)
@flag(
    "--skip-hash-check",
    type=BOOL,
    default=False,
    help="Do not check the digest; needed for a copied data file, which has none",
)
@flag("--skip-v2", type=BOOL, default=False, help="Skip the v2 keys of --from-data-dir")
@flag("--replace", type=BOOL, default=False, help="Move existing data in --data-dir aside")
@flag("--wal-dir", type=PATH, default="", help="WAL directory (default in --data-dir)")
@unpack_limit
@lock_timeout
def restore(
    session: Session,
    /,
    args: list[str],
    data_dir: str,
    wal_dir: str,
    replace: bool,
    from_data_dir: str,
    from_wal_dir: str,
    skip_hash_check: bool,
    skip_v2: bool,
    bump_revision: int | None,
    mark_compacted: bool,
    max_unpacked_bytes: int,
    initial_memory_map_size: int,  # noqa: ARG001
    **member: str,
) -> None:
    """Make the data directory of one member; reports progress on standard error."""
    if from_data_dir and args:
        raise BadArgumentsError("snapshot restore takes a filename or --from-data-dir, not both")
    if len(args) != (0 if from_data_dir else 1):
        raise BadArgumentsError("snapshot restore requires exactly one argument")
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.restore import Target, UsageError  # noqa: PLC0415
    from pykvd.offline.restore import restore as make_directory  # noqa: PLC0415
    from pykvd.store.etcdfiles.bolt.reader import is_etcd  # noqa: PLC0415

    def report(message: str, **fields: Any) -> None:
        session.log("info", message, caller=_CALLER, **fields)

    directory = Path(data_dir or f"{member['name']}.etcd")
    log_directory = Path(wal_dir) if wal_dir else None
    source = snapshot_input(session, from_data_dir or args[0], max_unpacked_bytes, near=directory)
    with ProgressLine(session, _READING) as line, source as file:
        try:
            make_directory(
                file,
                Target(data_dir=directory, wal_dir=log_directory, replaces=replace, **member),
                from_wal_dir=Path(from_wal_dir) if from_wal_dir else None,
                skip_hash_check=skip_hash_check,
                skip_v2=skip_v2,
                bump_revision=bump_revision,
                mark_compacted=mark_compacted,
                report=report,
                progress=partial(_show_share, line, "restoring the snapshot"),
                warn=session.warn,
            )
        except UsageError as error:
            raise BadArgumentsError(str(error)) from None
        if not skip_v2 and file.is_file() and is_etcd(file):
            report("a snapshot of etcd has no v2 keys: if it had --enable-v2, use --from-data-dir")
        is_converted = file.is_dir() or is_etcd(file)
    tell_quota_of_member(session, directory, is_converted=is_converted)
    hint_at_start(session, member, directory, wal_dir, as_usual=replace)


def _show_share(line: ProgressLine, text: str, done: int, total: int) -> None:
    line.begin(f"{text}, {100 * done // total}%" if done < total else f"{text}, finishing")


def hint_at_start(
    session: Session, member: dict[str, str], directory: Path, wal_dir: str, *, as_usual: bool
) -> None:
    """On a terminal, say what a restore has written and how to start it."""
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.application import is_applications  # noqa: PLC0415

    words = ["pykvd", "--name", member["name"], "--data-dir", str(directory)]
    words += ["--wal-dir", wal_dir] if wal_dir else []
    made = str(directory)
    if is_applications(directory):
        how = f"it with pykvd.open({str(directory)!r})"
    else:
        flags = " and the member's usual flags"
        if log_lone_member(session, member):
            made = f"{directory} as a cluster of one member"
            flags = ""
        # If the restore replaced a service's data, suggest no `pykvd` command line: run as root, it
        # would create files that the service cannot open.
        how = "the server as usual" if as_usual else f"it with `{shlex.join(words)}`{flags}"
    text = f"wrote {made}, and changed no running server; start {how}"
    hint(session.streams, visible(text))


def log_lone_member(session: Session, member: dict[str, str]) -> str:
    """Log and return a notice if a restore lacked --initial-cluster, and so made a lone member.

    Returns an empty text otherwise.
    """
    if member["initial_cluster"] != ALONE:
        return ""
    text = (
        f"without --initial-cluster this is a cluster of one member, {ALONE}, whatever flags it is "
        "started with. For several members, restore each with its own --name and "
        "--initial-advertise-peer-urls, and all with the same --initial-cluster NAME=URL,NAME=URL,"
        "...; with --join, restore only one, and start the others without data"
    )
    # Log the notice too, because runs without a terminal (by ssh or a playbook) print no hints.
    session.log("info", text, caller=_CALLER)
    return text
