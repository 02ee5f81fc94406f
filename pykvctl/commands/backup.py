"""backup: lists, verifies, restores and prunes the servers' archive."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from pykvctl.errors import BadArgumentsError, CommandError, ReportedError
from pykvctl.options.command import Group, flag
from pykvctl.session import Session
from pykvctl.tasks.revision_times import format_time
from pykvctl.terminal.fancy import present
from pykvctl.terminal.tables import whole_table
from pykvd.common.flags.values import BOOL, PATH, STRING
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.terminals import is_fancy

if TYPE_CHECKING:
    from rich.console import Console

    from pykvd.backup import Restored, Stretch

backup = Group(
    "backup",
    short_help="Lists, verifies and restores the backups of --backup-to",
    help="The `backup` of etcd v2 copied a directory: `pykvctl snapshot save` does that now.",
    extra={"restore": "pykvctl.commands.backup_restore:restore"},
)

TIMELINE_HELP = "Timeline to use, if the archive has several"
_HEADS = ("FROM", "TO", "REVISIONS", "SIZE", "WHAT")


@contextmanager
def explained() -> Iterator[None]:
    """Turn the errors of an unusable archive into a CommandError."""
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.snapshot_file import RestoreError  # noqa: PLC0415
    from pykvd.store.archive import ArchiveError  # noqa: PLC0415

    try:
        yield
    except (ArchiveError, RestoreError) as error:
        raise CommandError(str(error)) from None


def describe(restored: "Restored") -> str:
    """Return a restored state's revision and time as text for a message.

    The time is that of the write if it is known, else the label of the archive's object.
    """
    how = "written at" if restored.time_ns else "labelled"
    return f"revision {restored.revision}, {how} {format_time(restored.label_ns)}"


def timeline_of(restored: "Restored") -> str:
    """Return the short ID of the backup timeline (one cluster history) that was restored."""
    assert restored.timeline
    return restored.timeline.short


def tell_source(session: Session, restored: "Restored") -> None:
    """Print which revision, time and cluster history (timeline) of a backup was restored.

    The line goes to standard error, because scripts read standard output.
    """
    session.streams.error_line(f"Read {describe(restored)}, from timeline {timeline_of(restored)}")


def archive_argument(args: list[str], command: str) -> str:
    """Return the backup archive's directory or URL, which must be the command's only argument."""
    if len(args) != 1 or not args[0]:
        raise BadArgumentsError(f"backup {command} takes one argument: the directory or URL")
    return args[0]


@backup.command(
    "list",
    usage="list <url>",
    short_help="Lists the restorable time ranges, and the gaps",
    help="Each line is a time range in which every revision can be restored, or a gap. In some\n"
    "gaps only the keys can be restored. It reads only object names, so it needs no key file\n"
    "and does not detect corruption; `backup verify` does.",
)
def list_(session: Session, args: list[str]) -> None:
    """List the archive's restorable ranges of revisions, and the gaps between them."""
    url = archive_argument(args, "list")
    from pykvd.backup import list as stretches_of  # noqa: PLC0415

    with explained():
        found = stretches_of(url, past=True)
    present(
        session,
        lines=lambda: ("\t".join(cells) for cells in (_HEADS, *map(_cells, found))),
        value=lambda: {"stretches": [_value(each) for each in found]},
        draw=lambda console: _draw(console, found),
    )


def _cells(stretch: "Stretch") -> tuple[str, ...]:
    revisions = f"{stretch.first}-{stretch.last}"
    size = "" if stretch.gap else human_bytes(stretch.size)
    what = f"every revision ({stretch.timeline.short})"
    if stretch.gap:
        what = f"keys only ({stretch.timeline.short})" if stretch.keys_only else "gap"
    elif not stretch.dated:
        what += ", not by time: a clock was wrong"
    return format_time(stretch.since), format_time(stretch.until), revisions, size, what


def _value(stretch: "Stretch") -> dict[str, object]:
    return {
        "type": "keys" if stretch.keys_only else "gap" if stretch.gap else "restorable",
        "by_time": stretch.dated,
        "from": format_time(stretch.since),
        "to": format_time(stretch.until),
        "first_revision": stretch.first,
        "last_revision": stretch.last,
        "size": stretch.size,
        "snapshots": stretch.snapshots,
        "cluster_id": f"{stretch.timeline.cluster_id:x}",
        "timeline": stretch.timeline.short,
    }


def _draw(console: "Console", found: "list[Stretch]") -> None:
    rows = [(_cells(each), "yellow" if each.gap else "") for each in found]
    console.print(whole_table(_HEADS, rows, console.width), soft_wrap=True)


@backup.command(
    "verify",
    usage="verify [options] <url>",
    short_help="Checks an archive's integrity, and runs a test restore",
    help="Checks for missing and corrupt objects, restores the latest state under TMPDIR, and\n"
    "checks every record. It lists what cannot be restored. The exit status is 1 if an\n"
    "object is missing or corrupt, or if a store has started empty or behind its archive.",
)
@flag("--key-file", type=PATH, default="", help="File with the archive's encryption keys")
def verify(session: Session, args: list[str], key_file: str) -> None:
    """Check an archive's objects, run a test restore, and report what cannot be restored."""
    url = archive_argument(args, "verify")
    from pykvd.backup import verify as check  # noqa: PLC0415

    with explained(), progress_of_objects(session, "verifying") as progress:
        found = check(url, key_file=key_file, progress=progress)
    for restored in found.restored:
        tell_source(session, restored)
    for problem in found.problems:
        session.streams.error_line(f"Error: {problem}")
    for each in found.stretches:
        since, until, revisions, _, what = _cells(each)
        if each.gap or not each.dated:
            session.streams.error_line(
                f"Warning: {since} to {until}, revisions {revisions}: {what}"
            )
    if found.problems:
        raise ReportedError
    text = f"{found.objects} objects ({human_bytes(found.size)}) are intact"
    if found.objects:
        text += f", and revision {found.revision} was restored from them"
    timelines = [
        {"timeline": timeline_of(e), "revision": e.revision, "time": format_time(e.label_ns)}
        for e in found.restored
    ]
    value = {"objects": found.objects, "size": found.size, "revision": found.revision}
    session.printer.report([text], {**value, "timelines": timelines})


@backup.command(
    "retire",
    usage="retire [options] <url>",
    short_help="Retires a timeline whose store is permanently gone",
    help="Accepts the loss of the timeline's data, so that its server may start empty. Restores\n"
    "then choose the successor by default, and its retention policy applies to both. The\n"
    "command deletes nothing. If the store resumes its backups, it is no longer retired.",
)
@flag("--timeline", type=STRING, default="", help="The timeline whose store is gone")
@flag("--successor", type=STRING, default="", help="The timeline that replaces it, if any")
def retire(session: Session, args: list[str], timeline: str, successor: str) -> None:
    """Record that an archive's timeline is retired, and which timeline succeeds it."""
    url = archive_argument(args, "retire")
    if not timeline:
        raise BadArgumentsError("backup retire needs --timeline; see `backup list`")
    from pykvd.backup import retire as record  # noqa: PLC0415

    with explained():
        record(url, timeline, successor=successor)
    session.printer.report(
        [f"Timeline {timeline} is retired" + (successor and f"; its successor is {successor}")],
        {"timeline": timeline, "successor": successor},
    )


@backup.command(
    "prune",
    usage="prune [options] <url>",
    short_help="Deletes backups outside a retention policy",
    help="The leader prunes its own cluster's backups according to --backup-keep. Ages are\n"
    "relative to the latest snapshot, so the latest state is always kept. The command\n"
    "first reads the snapshot that restores will then need. If that is damaged, it keeps\n"
    "the last intact one and exits with 1, as it does if every deletion is refused.",
)
@flag("--keep", type=STRING, default="", help="As --backup-keep: 7d, or 2d,daily=14,weekly=8")
@flag("--timeline", type=STRING, default="", help=TIMELINE_HELP)
@flag("--dry-run", type=BOOL, default=False, help="Only show what would be removed")
@flag("--key-file", type=PATH, default="", help="The archive's encryption keys, for a full check")
def prune(
    session: Session, args: list[str], keep: str, timeline: str, dry_run: bool, key_file: str
) -> None:
    """Delete the archive's objects that the retention policy does not keep."""
    url = archive_argument(args, "prune")
    if not keep:
        raise BadArgumentsError("backup prune needs --keep, such as --keep=7d")
    from pykvd.backup.operations import prune_place  # noqa: PLC0415

    with explained():
        done = prune_place(url, keep, timeline=timeline, dry_run=dry_run, key_file=key_file)
    removed = [(str(name), size) for name, size in done.removed]
    refusal = f"the store refuses to remove {done.locked} objects" if done.locked else ""
    for warning in filter(None, (done.unchecked, refusal if removed else "")):
        session.streams.error_line(f"Warning: {warning}")
    size = sum(each for _, each in removed)
    verb = "would be removed" if dry_run else "removed"
    names = [path for path, _ in removed] if dry_run else []
    session.printer.report(
        [*names, f"{len(removed)} objects ({human_bytes(size)}) {verb}"],
        {"objects": [path for path, _ in removed], "size": size, "dry_run": dry_run},
    )
    if errors := [*filter(None, (done.held, "" if removed else refusal))]:
        raise CommandError("; ".join(errors))


@contextmanager
def progress_of_objects(session: Session, text: str) -> Iterator[Callable[[int, int], Any]]:
    """Show a progress line on a terminal; it is removed at the end, or by a total of 0."""
    stderr = session.streams.stderr
    if not is_fancy(stderr, session.environ):
        yield lambda _done, _total: None
        return

    def update(done: int, total: int) -> None:
        line = f"{text}: {done} of {total} objects" if total else ""
        stderr.write(f"\r{line}\x1b[K".encode())
        stderr.flush()

    try:
        yield update
    finally:
        stderr.write(b"\r\x1b[K")
        stderr.flush()
