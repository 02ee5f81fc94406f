"""verify, migrate, hashkv: work on the files of a member that does not run.

No server takes part. A directory in use is refused. The server's parts take a while to import, so
each command imports them after checking its arguments.
"""

import re
from pathlib import Path
from typing import TYPE_CHECKING

from pykvctl.commands.snapshot_input import snapshot_input, unpack_limit
from pykvctl.errors import BadArgumentsError, CommandError, ReportedError
from pykvctl.options.command import command, flag, lock_timeout
from pykvctl.output import Printer
from pykvctl.session import Session
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.common.flags.values import BOOL, DATA_DIR, INT, PATH, STRING
from pykvd.common.gotext.durations import format_duration
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import quote
from pykvd.common.version import STORAGE_VERSION

if TYPE_CHECKING:
    from pykvd.offline.verify import Verification

_CALLER = "pykvctl/commands/data_dir.py"
MINIMAL_VERSION = (3, 5)


def require_flags(**values: str) -> None:
    """Refuse a command line that leaves out flags that have no default."""
    missing = [quote(name.replace("_", "-")) for name, value in values.items() if not value]
    if missing:
        raise CommandError(f"required flag(s) {', '.join(missing)} not set")


def defragment_directory(session: Session, data_dir: str) -> None:
    """Rewrite the data file of a stopped member; reports progress on standard error."""
    from pykvd.offline.directory import OfflineError, defragment, stopped_member  # noqa: PLC0415

    def started(file: Path, size: int, used: int) -> None:
        session.log(
            "info",
            "defragmenting",
            caller=_CALLER,
            path=str(file),
            current_db_size_bytes=size,
            current_db_size=human_bytes(size),
            current_db_size_in_use_bytes=used,
            current_db_size_in_use=human_bytes(used),
        )

    try:
        with stopped_member(Path(data_dir)) as member, ProgressLine(session, "defragmenting"):
            done = defragment(member, started, session.warn)
    except OfflineError as error:
        raise CommandError(f"Failed to defragment etcd data[{data_dir}] ({error})") from None
    session.log(
        "info",
        "finished defragmenting directory",
        caller=_CALLER,
        path=str(done.path),
        current_db_size_bytes_diff=done.size - done.size_before,
        current_db_size_bytes=done.size,
        current_db_size=human_bytes(done.size),
        current_db_size_in_use_bytes_diff=done.used - done.used_before,
        current_db_size_in_use_bytes=done.used,
        current_db_size_in_use=human_bytes(done.used),
        took=format_duration(done.took),
    )


@command(
    "verify",
    usage="verify --data-dir <directory>",
    short_help="Checks the WAL and the store of a stopped member",
    help="Reads every record and changes nothing. For corruption it prints the file, the offset\n"
    "and how to repair it, and exits with status 1.",
)
@flag("--data-dir", type=DATA_DIR, default="", help="Data directory of the member")
@flag("--wal-dir", type=PATH, default="", help="WAL directory (default in --data-dir)")
def verify(session: Session, args: list[str], data_dir: str, wal_dir: str) -> None:
    """Check the WAL and the store of a stopped member, and print the findings."""
    if args:
        raise BadArgumentsError("verify command accepts no arguments")
    require_flags(data_dir=data_dir)
    printer = session.printer
    from pykvd.offline.directory import OfflineError, stopped_member  # noqa: PLC0415
    from pykvd.offline.verify import verify as check  # noqa: PLC0415

    try:
        with stopped_member(Path(data_dir), Path(wal_dir) if wal_dir else None) as member:
            found = check(member)
    except OfflineError as error:
        raise CommandError(str(error)) from None
    print_verification(printer, data_dir, found)


def print_verification(printer: Printer, path: str, found: "Verification") -> None:
    """Print the findings of a check; ends the command with status 1 on corruption."""
    printer.report(_lines(path, found), _value(found))
    if not found.sound:
        raise ReportedError


def _lines(data_dir: str, found: "Verification") -> list[str]:
    lines = []
    if found.replay is not None:
        replay = found.replay
        first = replay.snapshot.index + 1
        last = replay.last_index
        entries = f"entries {first} to {last}" if first <= last else f"no entries above {last}"
        lines.append(
            f"log: {_count(found.segments, 'segment')}, {entries}, term {replay.hard_state.term}"
        )
    if found.store is not None:
        store = found.store
        compacted = store.compact_revision
        lines.append(
            f"store: revision {store.revision}, "
            f"{f'compacted {compacted}' if compacted > 0 else 'never compacted'}, "
            f"{_count(store.keys, 'key')}, {_count(store.records, 'record')}, "
            f"{_count(store.leases, 'lease')}, {_count(store.members, 'member')}, "
            f"at entry {store.applied_index}"
        )
    for finding in found.findings:
        lines.append(f"{finding.severity}: {finding.place}: {finding.text}")
        if finding.way_out:
            lines.append(f"way out: {finding.way_out}")
    lines.append(f"{data_dir} is {_verdict(found)}")
    return lines


def _verdict(found: "Verification") -> str:
    if found.sound:
        return "sound"
    corrupt = any(finding.severity == "damage" for finding in found.findings)
    return "DAMAGED" if corrupt else "of a newer pykvd"


def _count(number: int, thing: str) -> str:
    return f"{number} {thing}" if number == 1 else f"{number} {thing}s"


def _value(found: "Verification") -> dict[str, object]:
    replay = found.replay
    store = found.store
    return {
        "sound": found.sound,
        "log": replay
        and {
            "segments": found.segments,
            "firstIndex": replay.snapshot.index + 1,
            "lastIndex": replay.last_index,
            "term": replay.hard_state.term,
        },
        "store": store
        and {
            "revision": store.revision,
            "compactRevision": store.compact_revision,
            "keys": store.keys,
            "records": store.records,
            "leases": store.leases,
            "members": store.members,
            "appliedIndex": store.applied_index,
        },
        "findings": [
            {
                "severity": finding.severity,
                "file": finding.file,
                "offset": finding.offset,
                "text": finding.text,
                "wayOut": finding.way_out,
            }
            for finding in found.findings
        ],
    }


@command(
    "hashkv",
    usage="hashkv <filename> [options]",
    short_help="Prints the KV history hash of a given file",
    help="The file is a saved snapshot or the data file of a stopped member. The hash is that of\n"
    "`endpoint hashkv` for the same revision.",
)
@flag("--rev", type=INT, default=0, help="Revision to hash up to (0: the latest)")
@unpack_limit
@lock_timeout
def hashkv(session: Session, args: list[str], rev: int, max_unpacked_bytes: int) -> None:
    """Print hash, hash revision and compact revision of a file."""
    if len(args) != 1:
        raise CommandError(f"accepts 1 arg(s), received {len(args)}")
    printer = session.printer
    from pykvd.offline.snapshot_file import snapshot_hash  # noqa: PLC0415

    with snapshot_input(session, args[0], max_unpacked_bytes) as file:
        result = snapshot_hash(file, rev)
    printer.snapshot_hash(result)


@command(
    "migrate",
    usage="migrate --data-dir <directory> --target-version <version> [options]",
    short_help="Migrates the storage of a stopped member to another version",
    help="The storage has had one format so far, that of 3.6: there is nothing to migrate yet.",
)
@flag("--data-dir", type=DATA_DIR, default="", help="Data directory of the member")
@flag("--force", type=BOOL, default=False, help="Ignored, for compatibility")
@flag("--target-version", type=STRING, default="", help="Version to migrate to, as X.Y")
@lock_timeout
def migrate(
    session: Session,
    args: list[str],  # noqa: ARG001
    data_dir: str,
    force: bool,  # noqa: ARG001
    target_version: str,
) -> None:
    """Check that the storage has the requested version."""
    require_flags(data_dir=data_dir, target_version=target_version)
    target = read_target(target_version)
    from pykvd.offline.directory import OfflineError, stopped_member  # noqa: PLC0415

    try:
        with stopped_member(Path(data_dir)):
            pass
    except OfflineError as error:
        raise CommandError(str(error)) from None
    if target != ".".join(STORAGE_VERSION.split(".")[:2]):
        raise CommandError(f"storage of version {STORAGE_VERSION} cannot be migrated to {target}")
    session.log(
        "info", "storage version up-to-date", caller=_CALLER, storage_version=STORAGE_VERSION
    )


def read_target(text: str) -> str:
    """Parse a version X.Y; BadArgumentsError, with etcdutl's text, for an unknown version."""
    if text.count(".") != 1:
        raise BadArgumentsError(f'wrong target version format, expected "X.Y", got {quote(text)}')
    if not re.fullmatch(r"[0-9]+\.[0-9]+", text):
        raise BadArgumentsError(
            f"failed to parse target version: {text} is not in dotted-tri format"
        )
    major, minor = map(int, text.split("."))
    if (major, minor) < MINIMAL_VERSION:
        minimal = ".".join(map(str, MINIMAL_VERSION))
        raise BadArgumentsError(
            f"target version {quote(text)} not supported. Minimal {quote(minimal)}"
        )
    return f"{major}.{minor}"
