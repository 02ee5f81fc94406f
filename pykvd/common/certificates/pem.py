"""Loads certificates and keys, for the server, the client and pykvctl."""

import os
import ssl
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from errno import EFBIG
from functools import cache
from pathlib import Path
from typing import BinaryIO, Final

from pykvd.common.files.text import as_utf8
from pykvd.common.seccomp import memory_file

#: The size limit of a PEM file; it is above the size of public CAs' revocation lists.
FILE_BYTES_MAX: Final = 128 << 20
DER: Final = "it is DER, not PEM"
ENCRYPTED: Final = "it is encrypted"
MISMATCH: Final = "tls: private key does not match public key"


class PemError(ValueError):
    """A certificate or key file is unusable; the fields let callers word the error like etcd."""

    def __init__(self, role: str, path: str | Path, fault: str, text: str = "") -> None:
        super().__init__(text or f"tls: {role} {path}: {fault}")
        #: What the file was given as: "ca", "cert" or "key".
        self.role = role
        self.path = path
        self.fault = fault


class NoBlockError(PemError):
    """A file lacks the PEM block of the expected kind, a certificate or a private key."""


def read_file(path: str | Path) -> bytes:
    """Return a file's content in UTF-8; a pipe can be read repeatedly too. Raises OSError."""
    return as_utf8(_read(_rereadable(path)))


def stamp(path: str | Path | None) -> tuple[int, ...]:
    """Return a file's identity, size and times, to detect a change; empty if it is missing."""
    try:
        found = os.stat(path or "")
    except (OSError, ValueError):
        return ()
    return found.st_dev, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def load_ca(context: ssl.SSLContext, path: str | Path) -> None:
    """Trust the CAs in a file. Raises OSError if it cannot be read, and PemError."""
    data = _checked("ca", path)
    try:
        # OpenSSL accepts a TRUSTED CERTIFICATE block only from a file, not from `cadata`.
        if b"TRUSTED CERTIFICATE" in data:
            with _for_openssl("ca", path) as file:
                context.load_verify_locations(file)
        else:
            context.load_verify_locations(cadata=data.decode("ascii", "ignore"))
    except (ssl.SSLError, ValueError) as error:
        raise PemError("ca", path, str(error)) from None


def load_key_pair(
    context: ssl.SSLContext, cert: str | Path, key: str | Path, password: str | None = None
) -> None:
    """Load a chain and its key. Raises OSError if one cannot be read, and PemError."""
    _checked("cert", cert)
    data = _checked("key", key)
    is_encrypted = b"BEGIN ENCRYPTED" in data or b",ENCRYPTED" in data
    if is_encrypted and password is None:
        text = f"tls: key {key} is encrypted: decrypt it with `openssl pkey -in {key}`"
        raise PemError("key", key, ENCRYPTED, text)
    try:
        # Always pass a password, even an empty one, so that OpenSSL does not prompt on the
        # terminal.
        with _for_openssl("cert", cert) as cert_file, _for_openssl("key", key) as key_file:
            context.load_cert_chain(cert_file, key_file, password or "")
    except OSError as error:
        reason = str(getattr(error, "reason", ""))
        if reason == "KEY_VALUES_MISMATCH":
            text = f"tls: key {key} does not belong to cert {cert}"
            raise PemError("key", key, MISMATCH, text) from None
        if reason.endswith("KEY_TOO_SMALL"):
            raise PemError("cert", cert, "an RSA key needs at least 2048 bits") from None
        if is_encrypted:
            raise PemError("key", key, f"wrong passphrase, or corrupt: {error}") from None
        raise PemError("cert", f"{cert}, key {key}", str(error)) from None


def _checked(role: str, path: str | Path) -> bytes:
    data = read_file(path)
    kind = "certificate"
    other = "private key"
    if role == "key":
        kind, other = other, kind
    if b"-----BEGIN" not in data:
        fault = DER if data.startswith(b"0") else "it is not a PEM file"
    elif f"{kind.upper()}-----".encode() in data:
        return data
    elif f"{other.upper()}-----".encode() in data:
        fault = f"it holds a {other}, not a {kind}"
    else:
        fault = f"it holds no {kind}"
    raise NoBlockError(role, path, fault)


def _read(path: str | Path) -> bytes:
    data = bytearray()
    with open(path, "rb") as file:
        while len(data) <= FILE_BYTES_MAX:
            if not (piece := file.read(1 << 16)):
                return bytes(data)
            data += piece
    raise OSError(EFBIG, os.strerror(EFBIG), path)


@contextmanager
def _for_openssl(role: str, path: str | Path) -> Iterator[str | Path]:
    """Yield a path from which OpenSSL can read a PEM file: for UTF-16, that of a copy in UTF-8."""
    if b"-----BEGIN" in _read(_rereadable(path)):
        yield _rereadable(path)
        return
    if not os.path.isdir("/dev/fd"):
        raise PemError(role, path, "it is UTF-16: save it as UTF-8")
    with _unnamed_file() as copy:
        copy.write(read_file(path))
        copy.seek(0)
        yield f"/dev/fd/{copy.fileno()}"


def _rereadable(path: str | Path) -> str | Path:
    """Return the path itself, or for a pipe the path of a copy that can be read again.

    OpenSSL reads keys only from files.
    """
    found = os.stat(path)
    if not stat.S_ISFIFO(found.st_mode):
        return path
    copy = _copy_of_pipe(str(path), found.st_ino)
    # Rewind the copy: on macOS everyone who opens /dev/fd/N shares its position.
    os.lseek(copy, 0, os.SEEK_SET)
    return f"/dev/fd/{copy}"


@cache
def _copy_of_pipe(path: str, _inode: int) -> int:
    """Copy a pipe to a file that is kept until the process ends, and return its descriptor."""
    with _unnamed_file() as file:
        file.write(_read(path))
        return os.dup(file.fileno())


def _unnamed_file() -> BinaryIO:
    """Open an empty file without a name, in memory if possible."""
    from tempfile import TemporaryFile  # noqa: PLC0415 - seldom used

    try:
        return memory_file("pem")
    except OSError:
        return TemporaryFile("wb")
