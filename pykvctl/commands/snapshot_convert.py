"""snapshot convert: converts snapshots between pykvd's and etcd's format."""

import shutil
import tempfile
from pathlib import Path

from pykvctl.commands.needed_quota import tell_quota
from pykvctl.commands.snapshot import is_stream, stream_output
from pykvctl.commands.snapshot_input import snapshot_input, unpack_limit
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_bytes
from pykvd.common.files.directories import path_meant


@command(
    "convert",
    usage="convert <filename> <new filename>",
    short_help="Converts a snapshot between the formats of pykvd and etcd",
    help="Preserves revisions, versions, leases, users, roles and alarms, but not prefix quotas.\n"
    "`etcdutl snapshot restore` of etcd 3.5 and later accepts the file.",
)
@unpack_limit
def convert(session: Session, args: list[str], max_unpacked_bytes: int) -> None:
    """Convert a snapshot file from pykvd's format to etcd's, or the other way."""
    if len(args) != 2:
        raise BadArgumentsError("snapshot convert expects two arguments <filename> <new filename>")
    from pykvd.offline.convert import convert_snapshot  # noqa: PLC0415

    name = path_meant(args[1])

    def write(target: Path) -> str:
        with (
            snapshot_input(session, args[0], max_unpacked_bytes, near=target.parent) as file,
            progress_of_bytes(session, "converting snapshot") as progress,
        ):
            made = convert_snapshot(file, target, progress, warn=session.warn)
        tell_quota(session, target)
        return made

    if not is_stream(session, name):
        session.streams.line(f"Snapshot of {write(Path(name))} saved at {name}")
        return
    with stream_output(session, name) as out, tempfile.TemporaryDirectory() as scratch:
        converted = Path(scratch) / "snapshot"
        write(converted)
        with converted.open("rb") as file:
            shutil.copyfileobj(file, out)
