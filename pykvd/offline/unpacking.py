"""Turns a snapshot that is compressed, archived or in a stream into a plain file.

The content decides what a file is, not its name. Each layer (`.tar.gz` has two) is unpacked to a
temporary file, because both databases are read through a memory map.
"""

import errno
import gzip
import re
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from io import BufferedIOBase
from pathlib import Path
from typing import IO

from pykvd.common.files import durable
from pykvd.common.files.oserrors import reason
from pykvd.common.formats import NewerFormatError
from pykvd.common.optional import import_zstd, remedy
from pykvd.offline.snapshot_file import DIGEST_BYTES, RestoreError
from pykvd.store.etcdfiles.bolt.pages import BoltCutShortError, BoltError
from pykvd.store.etcdfiles.bolt.reader import is_bolt, is_etcd, open_map, read_meta
from pykvd.store.mvcc.errors import StoreCutShortError, StoreDamagedError
from pykvd.store.mvcc.integrity.verify import check_file

Reader = IO[bytes] | BufferedIOBase

_LAYERS_MAX = 4
_HEAD_BYTES = 512
_CHUNK = 1 << 20
_LMDB = re.compile(rb".{16}\xde\xc0\xef\xbe", re.DOTALL)
_PAGE = re.compile(
    rb"(?:\xef\xbb\xbf)?\s*(?:(<!doctype html|<html)|(<[?\w])|\{\s*\")", re.IGNORECASE
)
_UNPACKING_ERRORS: tuple[type[Exception], ...] = (OSError, ValueError, RuntimeError, zlib.error)
with suppress(ImportError):
    _UNPACKING_ERRORS += (import_module("lzma").LZMAError,)


class _ArchiveError(Exception):
    """A tar or zip file is intact, but does not hold exactly one snapshot."""


@contextmanager
def unpacked(source: Path | IO[bytes], name: str, scratch: Path, limit: int) -> Iterator[Path]:
    """Yield a snapshot file's path, first unpacking it into `scratch` if compressed or archived.

    No temporary file gets more than `limit` bytes. Raises RestoreError, which calls the source
    `name`, also for an empty file and for the error page of a failed download.
    """
    with ExitStack() as stack:
        temporary: list[Path] = []

        def copy(reader: Reader) -> Path:
            try:
                folder = stack.enter_context(durable.scratch(scratch / "snapshot"))
            except OSError as error:
                raise _unwritable(name, scratch, error) from None
            temporary.append(folder / "snapshot")
            _copy(reader, temporary[-1], name, limit)
            if len(temporary) > 1:
                temporary.pop(0).unlink()
            return temporary[-1]

        file = source if isinstance(source, Path) else copy(source)
        for _ in range(_LAYERS_MAX + 1):
            kind = _kind_of(file, name)
            if not kind:
                break
            with _naming_errors(name, kind), _FORMATS[kind][1](file) as reader:
                file = copy(reader)
        else:
            raise RestoreError(f"{name} is packed more than {_LAYERS_MAX} times")
        yield file


def _kind_of(file: Path, name: str) -> str:
    """The format in which a file is packed; empty if it is not."""
    try:
        with file.open("rb") as opened:
            head = opened.read(_HEAD_BYTES)
    except OSError:
        # Treat an unreadable file as not packed. Each command then reports the error in etcd's
        # words.
        return ""
    if not head:
        raise RestoreError(f"{name} is empty")
    if page := _PAGE.match(head):
        kind = "an HTML" if page[1] else "an XML" if page[2] else "a JSON"
        text = " ".join(re.findall(r"[!-~]+", head.decode("ascii", "ignore")))[:200]
        raise RestoreError(f"{name} is {kind} page, perhaps of a failed download: {text}")
    return next((kind for kind, (magic, _) in _FORMATS.items() if re.match(magic, head)), "")


def _is_snapshot(head: bytes) -> bool:
    return is_bolt(head) or bool(_LMDB.match(head))


def _copy(reader: Reader, target: Path, name: str, limit: int) -> None:
    size = 0
    target.touch(0o600)
    while piece := reader.read(_CHUNK):
        size += len(piece)
        if size > limit:
            raise RestoreError(f"{name} unpacks to more than {limit} bytes (--max-unpacked-bytes)")
        try:
            with target.open("ab") as file:
                file.write(piece)
        except OSError as error:
            raise _unwritable(name, target.parent.parent, error) from None


def _unwritable(name: str, scratch: Path, error: OSError) -> RestoreError:
    return RestoreError(f"cannot unpack {name} in {scratch}: {reason(error)}")


@contextmanager
def _naming_errors(name: str, kind: str) -> Iterator[None]:
    try:
        yield
    except _ArchiveError as error:
        raise RestoreError(f"{name} is a {kind} archive {error}") from None
    except EOFError:
        raise RestoreError(f"{name} is cut short: its {kind} data end early") from None
    except (tarfile.TarError, zipfile.BadZipFile) as error:
        raise RestoreError(f"{name} is a {kind} archive, cut short or corrupt: {error}") from None
    except ImportError as error:
        advice = f"{remedy(error) or error}, or unpack the file first"
        raise RestoreError(f"{name} has {kind} data, and {advice}") from None
    except _UNPACKING_ERRORS as error:
        # Re-raise only real system errors, and report the rest as corrupt data. For corrupt data,
        # gzip and bz2 raise an OSError without errno, and zipfile raises EINVAL from an invalid
        # seek.
        if isinstance(error, OSError) and error.errno not in {None, errno.EINVAL}:
            raise
        raise RestoreError(f"{name} has {kind} data that cannot be unpacked: {error}") from None


@contextmanager
def _open_zstd(file: Path) -> Iterator[Reader]:
    zstd = import_zstd()
    try:
        with zstd.open(file) as reader:
            yield reader
    except zstd.ZstdError as error:
        raise ValueError(error) from None


@contextmanager
def _open_zip(file: Path) -> Iterator[Reader]:
    with zipfile.ZipFile(file) as archive:
        files = (each for each in archive.infolist() if not each.is_dir())
        with _choose({each.filename: partial(archive.open, each) for each in files}) as reader:
            yield reader


@contextmanager
def _open_tar(file: Path) -> Iterator[Reader]:
    def open_member(member: tarfile.TarInfo) -> IO[bytes]:
        reader = archive.extractfile(member)
        assert reader is not None
        return reader

    with tarfile.open(file, "r:") as archive:
        files = (each for each in archive if each.isfile())
        with _choose({each.name: partial(open_member, each) for each in files}) as reader:
            yield reader


def _choose(members: Mapping[str, Callable[[], IO[bytes]]]) -> IO[bytes]:
    """Open an archive's only file, or its only snapshot: backups often hold certificates too."""

    def is_snapshot(name: str) -> bool:
        with members[name]() as reader:
            return _is_snapshot(reader.read(_HEAD_BYTES))

    if any(name.endswith(".wal") for name in members):
        # The archive holds a data directory. Its database alone would lack the newest changes,
        # which are only in the log.
        raise _ArchiveError("of a data directory: unpack it, and use the directory")
    found = list(members) if len(members) == 1 else list(filter(is_snapshot, members))
    if not found:
        raise _ArchiveError("without a snapshot")
    if len(found) > 1:
        names = ", ".join(map(repr, found[:5]))
        raise _ArchiveError(f"with {len(found)} snapshots: unpack one of them ({names})")
    return members[found[0]]()


#: For each packed format, the pattern of a file's first bytes, and the function that opens the
#: file.
_FORMATS: dict[str, tuple[bytes, Callable[[Path], AbstractContextManager[Reader]]]] = {
    "tar": (rb"(?s).{257}ustar", _open_tar),
    "gzip": (rb"\x1f\x8b", gzip.GzipFile),
    "zip": (rb"PK(\x03\x04|\x05\x06)", _open_zip),
    # The parallel compressor `pzstd` begins its files with a skippable frame instead of zstd's
    # magic number.
    "zstd": (rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18", _open_zstd),
    "xz": (rb"\xfd7zXZ\x00", lambda file: import_module("lzma").open(file)),
    "bzip2": (rb"BZh[1-9]", lambda file: import_module("bz2").open(file)),
}


def missing_end(file: Path) -> str:
    """Describe where a snapshot file is cut short; empty if it is not."""
    try:
        size = file.stat().st_size
        if is_etcd(file):
            with open_map(file) as data:
                read_meta(data)
        else:
            with file.open("rb") as opened:
                if not _is_snapshot(opened.read(_HEAD_BYTES)):
                    return ""
            check_file(file)
    except (BoltError, StoreDamagedError) as error:
        is_cut = isinstance(error, BoltCutShortError | StoreCutShortError) or size < _HEAD_BYTES
        return f"it ends after {size} bytes, inside the database" if is_cut else ""
    except (OSError, NewerFormatError):
        return ""
    return "it ends inside its checksum" if 0 < size % _HEAD_BYTES < DIGEST_BYTES else ""
