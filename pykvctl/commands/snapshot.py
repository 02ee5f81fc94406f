"""snapshot: copy the store of a member to a file."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import click

from pykvctl.errors import BadArgumentsError, CommandError, ExitCode, RequestError
from pykvctl.options.command import Group, flag
from pykvctl.options.values import STRING
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_bytes
from pykvctl.terminal.interrupts import interruptible
from pykvd.gotext.durations import format_duration
from pykvd.gotext.numbers import human_bytes
from pykvd.gotext.quoting import quote
from pykvd.methods import SNAPSHOT
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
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
        "convert": "pykvctl.commands.snapshot_convert:convert",
    },
)

_CALLER = "pykvctl/commands/snapshot.py"

DIGEST_BYTES = sha256().digest_size
#: The size of a store is a multiple of this; the remainder is the checksum.
SECTOR_BYTES = 512


@snapshot.subcommand(
    "save",
    usage="save <filename>",
    short_help="Stores an etcd node backend snapshot to a given file",
    help="The file ends with the SHA-256 of what precedes it.",
)
@flag("--format", type=STRING, default="", help="pykvd or etcd; default is the server's own")
@click.pass_obj
def save(session: Session, /, args: list[str], format: str) -> None:  # noqa: A002  # the flag
    """Download to FILE.part, sync it, and rename it to FILE."""
    if len(args) != 1:
        raise BadArgumentsError("snapshot save expects one argument <filename>")
    if format not in {"", "pykvd", "etcd"}:
        raise BadArgumentsError(f"unknown snapshot format {quote(format)}: pykvd or etcd")
    client = session.client
    if len(client.endpoints) != 1:
        texts = " ".join(endpoint.text for endpoint in client.endpoints)
        raise CommandError(
            f"snapshot must be requested to one selected node, not multiple [{texts}]",
            ExitCode.INTERRUPTED,
        )
    path, part = args[0], f"{args[0]}.part"
    with _worded(lambda why: f"could not open {part} (open {part}: {why})"):
        descriptor = os.open(part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with _removed_on_failure(part):
        with _worded(lambda why: f"write {part}: {why}"), os.fdopen(descriptor, "wb") as file:
            _log(session, "created temporary db file", path=part)
            version = fetch(session, session.client, file)
            file.flush()
            os.fsync(descriptor)
        if format:
            _convert(session, part, format)
        with _worded(
            lambda why: f"could not rename {part} to {path} (rename {part} {path}: {why})"
        ):
            os.replace(part, path)
    _log(session, "saved", path=path)
    session.streams.line(f"Snapshot saved at {path}")
    if version:
        session.streams.line(f"Server version {version}")


@contextmanager
def _removed_on_failure(part: str) -> Iterator[None]:
    """Remove an unfinished file when the command fails or is interrupted."""
    try:
        with interruptible():
            yield
    except BaseException:
        with suppress(OSError):
            os.unlink(part)
        raise


@contextmanager
def _worded(text: Callable[[str], str]) -> Iterator[None]:
    """A failure of the system ends the command with a text about its reason."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise CommandError(text(reason), ExitCode.INTERRUPTED) from None


def _convert(session: Session, part: str, wanted: str) -> None:
    """Convert the received snapshot to the other format, if requested."""
    # The server's parts take a while to import.
    from pykvd.offline.convert import convert_snapshot, format_of  # noqa: PLC0415
    from pykvd.offline.snapshot_file import RestoreError  # noqa: PLC0415

    if format_of(Path(part)) == wanted:
        return
    try:
        with progress_of_bytes(session, "converting snapshot") as progress:
            convert_snapshot(Path(part), Path(part), progress, replace=True)
    except RestoreError as error:
        raise CommandError(str(error), ExitCode.INTERRUPTED) from None


def _log(session: Session, message: str, *, logger: str = "", **fields: object) -> None:
    session.log("info", message, logger=logger, caller=_CALLER, **fields)


def fetch(session: Session, client: "Client", file: BinaryIO) -> str:
    """Write a snapshot to `file`; returns the storage version from the server, if any."""
    endpoint = client.endpoints[0]
    started = time.monotonic_ns()
    version, size, checksum = "", 0, _Checksum()
    # The file grows with the store: only a deadline that was asked for holds.
    timeout_s = session.timeout_s if "command_timeout" in session.given else None
    try:
        with progress_of_bytes(session, "fetching snapshot") as progress:
            for piece in client.download(
                SNAPSHOT, rpc.SnapshotRequest(), timeout_s, reach_s=session.full_timeout_s
            ):
                if not size:
                    _log(session, "opened snapshot stream; downloading", logger="client")
                    _log(session, "fetching snapshot", endpoint=endpoint.text)
                version = version or piece.version
                size += file.write(piece.blob)
                checksum.add(piece.blob)
                progress(size, size + piece.remaining_bytes if piece.remaining_bytes else 0)
    except RequestError as error:
        text = "streamer failed to create ClientStream"
        session.log("error", text, logger="client", caller=_CALLER, error=error.grpc_text)
        raise CommandError(str(error), ExitCode.INTERRUPTED) from None
    checksum.check(size)
    _log(session, "completed snapshot read; closing", logger="client")
    _log(
        session,
        "fetched snapshot",
        endpoint=endpoint.text,
        size=human_bytes(size),
        took=format_duration(time.monotonic_ns() - started),
    )
    return version


class _Checksum:
    """Compares the SHA-256 at the end of a stream of bytes with that of what precedes it."""

    def __init__(self) -> None:
        self._digest = sha256()
        self._tail = b""

    def add(self, blob: bytes) -> None:
        """Take in the next bytes."""
        data = self._tail + blob
        self._digest.update(data[:-DIGEST_BYTES])
        self._tail = data[-DIGEST_BYTES:]

    def check(self, size: int) -> None:
        """Raise if the received `size` bytes have no checksum or a wrong one."""
        if size % SECTOR_BYTES != DIGEST_BYTES:
            raise CommandError(f"sha256 checksum not found [bytes: {size}]", ExitCode.INTERRUPTED)
        if self._digest.digest() != self._tail:
            expected, got = (
                " ".join(map(str, digest)) for digest in (self._tail, self._digest.digest())
            )
            raise CommandError(f"expected sha256 [{expected}], got [{got}]", ExitCode.INTERRUPTED)
