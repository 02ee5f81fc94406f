"""snapshot: copy the store of a member to a file."""

import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from pykvctl.commands.needed_quota import tell_quota
from pykvctl.errors import BadArgumentsError, CommandError, ExitCode, RequestError
from pykvctl.options.command import Group, flag
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_bytes
from pykvctl.terminal.interrupts import interruptible
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.common.files import durable, owners
from pykvd.common.files.directories import path_meant
from pykvd.common.flags.values import STRING
from pykvd.common.gotext.durations import format_duration
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import quote
from pykvd.common.platforms import require_unix
from pykvd.common.terminals import is_fancy

if TYPE_CHECKING:
    from _typeshed import SupportsWrite

    from pykvctl.connection.client import Client

snapshot = Group(
    "snapshot",
    short_help="Snapshot related commands",
    lazy={
        "restore": "pykvctl.commands.snapshot_file:restore",
        "status": "pykvctl.commands.snapshot_file:status",
    },
    extra={
        "get": "pykvctl.commands.snapshot_reading:get",
        "hashkv": "pykvctl.commands.data_dir:hashkv",
        "verify": "pykvctl.commands.snapshot_reading:verify",
        "salvage": "pykvctl.commands.snapshot_reading:salvage",
        "convert": "pykvctl.commands.snapshot_convert:convert",
    },
)

_CALLER = "pykvctl/commands/snapshot.py"
#: Received data is written in blocks of this size, since one gRPC message has only 32 KiB.
_WRITE_BYTES = 1 << 20


@snapshot.command(
    "save",
    usage="save <filename>",
    short_help="Stores an etcd node backend snapshot to a given file",
    help="The file ends with a SHA-256 checksum. `-` is standard output. Of several\n"
    "endpoints, it takes a healthy member that is up to date, and names it.",
)
@flag("--format", type=STRING, default="", help="pykvd or etcd; default is the server's own")
# The parameter `format` shadows a builtin because it is named after the flag --format.
def save(session: Session, /, args: list[str], format: str) -> None:  # noqa: A002
    """Write a snapshot to a file, a FIFO, a device or standard output."""
    if len(args) != 1:
        raise BadArgumentsError("snapshot save expects one argument <filename>")
    if format not in {"", "pykvd", "etcd"}:
        raise BadArgumentsError(f"unknown snapshot format {quote(format)}: pykvd or etcd")
    if format:
        require_unix("--format")
    client = session.client
    if len(client.endpoints) > 1:
        # Import late, so that printing the help does not load the client library.
        from pykvctl.tasks.snapshot_source import choose_source  # noqa: PLC0415

        client = choose_source(session)
    name = path_meant(args[0])
    if is_stream(session, name):
        with stream_output(session, name) as out:
            version = _save_stream(session, client, out, format)
    else:
        version = _save_file(session, client, name, format)
    _log(session, "saved", path=name)
    if not is_stdout(session, name):
        session.streams.line(f"Snapshot saved at {name}")
        if version:
            # People mistake etcdctl's "Server version" for the release of pykvd, so a terminal gets
            # "etcd API version".
            is_terminal = is_fancy(session.streams.stdout, session.environ)
            session.streams.line(f"{'etcd API' if is_terminal else 'Server'} version {version}")


def _save_file(session: Session, client: "Client", path: str, wanted: str) -> str:
    """Download a snapshot to a temporary file, sync and rename it; return the storage version."""
    # Import late, so that printing the help does not load the client library.
    from pykvd.client.services.saving import SnapshotFile  # noqa: PLC0415

    with interruptible(), closing(SnapshotFile(path)) as output:
        # Error messages name the temporary file as etcdctl does, whatever its real name is.
        shown = f"{output.target}.part"
        with _worded(lambda why: f"could not open {shown} (open {shown}: {why})"):
            file = output.open()
        with _worded(lambda why: f"write {shown}: {why}"):
            with file:
                _log(session, "created temporary db file", path=str(output.part))
                version = fetch(session, client, output)
            if wanted:
                _convert(session, str(output.part), wanted)
            with ProgressLine(session, "syncing snapshot"):
                output.publish()
    return version


def _save_stream(session: Session, client: "Client", out: BinaryIO, wanted: str) -> str:
    if not wanted:
        return fetch(session, client, out)
    with durable.scratch(Path(tempfile.gettempdir(), "snapshot")) as scratch:
        path = os.path.join(scratch, "snapshot")
        version = _save_file(session, client, path, wanted)
        with open(path, "rb") as file:
            shutil.copyfileobj(file, out)
    return version


def is_stream(session: Session, name: str) -> bool:
    """Whether an output is stdout, a FIFO or a device, which a rename must not replace."""
    # Import late, so that printing the help does not load the client library.
    from pykvd.client.services.saving import is_special  # noqa: PLC0415

    if is_stdout(session, name):
        return True
    owners.check_output(Path(name))
    return is_special(name)


def is_stdout(session: Session, name: str) -> bool:
    """Whether a name means standard output, as `-` and `/dev/stdout` do."""
    try:
        return name == "-" or os.path.samestat(
            os.stat(name), os.fstat(session.streams.stdout.fileno())
        )
    except OSError:
        return False


@contextmanager
def stream_output(session: Session, name: str) -> Iterator[BinaryIO]:
    """Open standard output, a FIFO or a device for writing; an OSError ends the command."""
    with interruptible(), _worded(lambda why: f"write {name}: {why}"):
        if not is_stdout(session, name):
            with open(name, "wb") as file:
                yield file
        elif session.streams.stdout.isatty():
            raise BadArgumentsError("standard output is a terminal: redirect it, or name a file")
        else:
            yield session.streams.stdout
            session.streams.stdout.flush()


@contextmanager
def _worded(text: Callable[[str], str]) -> Iterator[None]:
    """Turn an OSError into a CommandError in etcdctl's words.

    `text` makes the message from the reason, except for a failed rename.
    """
    try:
        yield
    except (BrokenPipeError, owners.LinkError):
        raise
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        old = f"{error.filename2}.part"
        new = error.filename2
        renaming = f"could not rename {old} to {new} (rename {old} {new}: {reason})"
        message = text(reason) if new is None else renaming
        raise CommandError(message, ExitCode.INTERRUPTED) from None


def _convert(session: Session, part: str, wanted: str) -> None:
    """Convert the received snapshot to the other format, if requested."""
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.convert import convert_snapshot, format_of  # noqa: PLC0415
    from pykvd.offline.snapshot_file import RestoreError  # noqa: PLC0415

    if format_of(Path(part)) == wanted:
        return
    try:
        with progress_of_bytes(session, "converting snapshot") as progress:
            convert_snapshot(Path(part), Path(part), progress, replace=True, warn=session.warn)
    except RestoreError as error:
        raise CommandError(str(error), ExitCode.INTERRUPTED) from None
    tell_quota(session, Path(part))


def _log(session: Session, message: str, *, logger: str = "", **fields: object) -> None:
    session.log("info", message, logger=logger, caller=_CALLER, **fields)


def fetch(session: Session, client: "Client", file: "SupportsWrite[bytes]") -> str:
    """Write a snapshot to `file`; returns the storage version from the server, if any."""
    # Import late, so that the help and `snapshot status` load neither the client nor protobuf.
    from pykvd.client.services.snapshots import Checksum, Freshness  # noqa: PLC0415
    from pykvd.common.etcd.methods import SNAPSHOT  # noqa: PLC0415
    from pykvd.pb import rpc_pb2 as rpc  # noqa: PLC0415

    endpoint = client.endpoints[0]
    freshness = Freshness(client.engine)
    started = time.monotonic_ns()
    version = ""
    size = 0
    checksum = Checksum()
    blobs: list[bytes] = []

    def write_blobs() -> None:
        block = b"".join(blobs)
        blobs.clear()
        file.write(block)
        checksum.add(block)

    # A snapshot of a large store takes long, so the download has a timeout only if the user has
    # given --command-timeout.
    timeout_s = session.timeout_s if "command_timeout" in session.given else None
    try:
        with progress_of_bytes(session, "fetching snapshot") as progress:
            # Show the progress bar at once, because the server may take long to send the first
            # bytes.
            progress(0, -1)
            for piece in client.download(
                SNAPSHOT,
                rpc.SnapshotRequest(),
                timeout_s,
                reach_s=session.full_timeout_s,
                before=freshness.check,
            ):
                if not size:
                    _log(session, "opened snapshot stream; downloading", logger="client")
                    _log(session, "fetching snapshot", endpoint=endpoint.text)
                version = version or piece.version
                blobs.append(piece.blob)
                size += len(blobs[-1])
                if size - checksum.size >= _WRITE_BYTES:
                    write_blobs()
                progress(size, size + piece.remaining_bytes if piece.remaining_bytes else 0)
            write_blobs()
    except RequestError as error:
        text = "streamer failed to create ClientStream"
        session.log("error", text, logger="client", caller=_CALLER, error=error.grpc_text)
        raise CommandError(str(error), ExitCode.INTERRUPTED) from None
    if fault := checksum.fault():
        raise CommandError(fault, ExitCode.INTERRUPTED)
    if freshness.warning:
        session.warn(freshness.warning)
    _log(session, "completed snapshot read; closing", logger="client")
    _log(
        session,
        "fetched snapshot",
        endpoint=endpoint.text,
        size=human_bytes(size),
        took=format_duration(time.monotonic_ns() - started),
    )
    return version
