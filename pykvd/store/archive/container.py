"""The format of an archived object: a head, compressed blocks, a checksum; optional encryption.

    "pykvd archive ", the number of the format, end of line
    length of the head (4 bytes), head (JSON)
    blocks: length (4 bytes; the highest bit marks the last block, the next one a block that is not
    compressed), content

A block is up to a mebibyte of the object's data, compressed by zlib unless the writer was busy. The
last one is the digest, 32 bytes, of the head and all data: SHA-256, or BLAKE2b in format 1. With a
key, each block is encrypted by AES-256-GCM: the key of an object is derived from the given one and
a random salt in the head, the nonce is the block's number, and head, position and flags are
authenticated, so that blocks can be neither changed nor moved nor left out. Objects of several keys
can be read at once.
"""

import binascii
import json
import os
import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b, sha256
from pathlib import Path
from struct import Struct
from typing import Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from pykvd.common.files.oserrors import reason
from pykvd.common.files.text import text_of
from pykvd.store.archive import FORMAT, ArchiveError, NewerArchiveError, WrongKeyError
from pykvd.store.archive.stores import Data

MAGIC = b"pykvd archive "
KEY_BYTES = 32
#: Stands for unencrypted objects in a list of keys; a key file spells it `none`.
PLAIN = b""
DIGEST_BYTES = 32
#: What encryption adds to a block.
_TAG_BYTES = 16
BLOCK_BYTES = 1 << 20
#: The fastest zlib level: it halves a store's size in a tenth of the best level's time.
LEVEL = 1
#: Matches a "path" that ends in an encryption key, in hex or base64, which errors must not show.
_KEY = re.compile(r"(?:[0-9a-fA-F]{64}|[\w+/-]{40}=)\s*$")
_LENGTH = Struct(">I")
_LAST = 1 << 31
_PLAIN = 1 << 30
#: Limits above the size of any valid head or block, so that a corrupt length cannot allocate much
#: memory.
_HEAD_MAX = 1 << 16
_BLOCK_MAX = 2 * BLOCK_BYTES


def read_keys(path: Path) -> tuple[bytes, ...]:
    """Read a key file: one key a line, in hex or base64, or a single one as its 32 bytes.

    The first one is for new objects, the others for what was archived with them. `#` begins a
    comment. Raises ArchiveError.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        shown = "(a key was given in place of its path)" if _KEY.search(str(path)) else path
        raise ArchiveError(f"read the key file {shown}: {reason(error)}") from None
    if len(data) == KEY_BYTES:
        return (data,)
    advice = f"make one with `openssl rand -hex {KEY_BYTES}`"
    try:
        lines = text_of(data).splitlines()
    except UnicodeDecodeError:
        raise ArchiveError(f"{path} has an unknown encoding: save it as UTF-8") from None
    keys: list[bytes] = []
    for number, line in enumerate(lines, 1):
        try:
            keys += map(_parse_key, line.partition("#")[0].encode().split())
        except ValueError:
            problem = f"{path}, line {number}: not a key of {KEY_BYTES} bytes"
            raise ArchiveError(f"{problem}: {advice}") from None
    if not keys:
        raise ArchiveError(f"{path} holds no key: {advice}")
    return tuple(keys)


def _parse_key(text: bytes) -> bytes:
    """Parse one encryption key of a key file, in hex or base64. Raises ValueError."""
    if text == b"none":
        return PLAIN
    for decode in (binascii.unhexlify, binascii.a2b_base64):
        with suppress(binascii.Error):
            key = decode(text)
            if len(key) == KEY_BYTES:
                return key
    raise ValueError


def pack(
    blocks: Iterable[bytes],
    name: str,
    key: bytes | None = None,
    *,
    compress: bool = True,
    version: int = FORMAT,
) -> Iterator[Data]:
    """Yield the stored form of the object `name`; `blocks` are its data, in any sizes."""
    salt = os.urandom(KEY_BYTES) if key else b""
    content = json.dumps({"name": name, "salt": salt.hex()}).encode()
    head = b"%b%d\n%b%b" % (MAGIC, version, _LENGTH.pack(len(content)), content)
    cipher = _Cipher(key, salt, head) if key else None
    digest = _digest(head, version)
    yield head
    number = 0
    for block in _cut(blocks):
        for piece in block:
            digest.update(piece)
        if compress:
            block = [zlib.compress(b"".join(block), LEVEL)]
        yield from _framed(block, number, cipher, 0 if compress else _PLAIN)
        number += 1
    yield from _framed([digest.digest()], number, cipher, _LAST)


class _Digest(Protocol):
    def update(self, data: Data, /) -> None: ...
    def digest(self) -> bytes: ...


def _digest(head: bytes, version: int) -> _Digest:
    """Start an object's checksum: SHA-256, or BLAKE2b in format 1.

    CPUs have instructions for SHA-256, which make it three times as fast as BLAKE2b.
    """
    return sha256(head) if version > 1 else blake2b(head, digest_size=DIGEST_BYTES)


def _cut(pieces: Iterable[bytes]) -> Iterator[list[Data]]:
    """Regroup data of any sizes into blocks of BLOCK_BYTES, each a list of pieces.

    Nothing is copied: that would cost a Put more than all the rest of its archiving.
    """
    waiting: list[Data] = []
    size = 0
    for piece in pieces:
        rest = memoryview(piece)
        while size + len(rest) >= BLOCK_BYTES:
            end = BLOCK_BYTES - size
            yield [*waiting, rest[:end]]
            rest = rest[end:]
            waiting = []
            size = 0
        if rest:
            waiting.append(rest)
            size += len(rest)
    if waiting:
        yield waiting


def _framed(block: list[Data], number: int, cipher: "_Cipher | None", flags: int) -> Iterator[Data]:
    if cipher:
        block = [cipher.encrypt(b"".join(block), number, flags)]
    yield _LENGTH.pack(sum(map(len, block)) | flags)
    yield from block


def unpack(pieces: Iterable[bytes], name: str, keys: Sequence[bytes] = ()) -> Iterator[bytes]:
    """Decode the object `name`, which `pack` encoded with one of the keys, or without any.

    The data are complete only once the iterator ends. Raises ArchiveError if the object was cut
    short, altered, renamed, written by a newer version or encrypted with another key.
    """
    reader = _Reader(pieces, name)
    head, version, salt = _read_head(reader, name)
    if salt and not any(keys):
        raise WrongKeyError(f"{name} is encrypted: a key file is needed (--key-file)")
    if keys and not salt and PLAIN not in keys:
        raise WrongKeyError(
            f"{name} is not encrypted, although a key is given: leave it out, or add the line "
            "`none` to the key file"
        )
    ciphers = [_Cipher(key, salt, head) for key in keys if key and salt]
    yield from _blocks(reader, ciphers, _digest(head, version), name)


def check_encrypted(pieces: Iterable[bytes], name: str) -> None:
    """Check what an encrypted object shows without its key: its head, and its blocks' lengths.

    Raises ArchiveError if the object was cut short, renamed, or overwritten across blocks.
    """
    reader = _Reader(pieces, name)
    _read_head(reader, name)
    flags = 0
    while not flags & _LAST:
        content, flags = _read_block(reader, name)
        if len(content) < _TAG_BYTES:
            raise damaged(name)
    if reader.has_more():
        raise damaged(name)


def damaged(name: str) -> ArchiveError:
    """Build the error for an archived object that was cut short or altered."""
    return ArchiveError(f"{name} is damaged: it was cut short or altered")


def _read_head(reader: "_Reader", name: str) -> tuple[bytes, int, bytes]:
    """Read all before the first block; return those bytes, the format's number and the salt."""
    magic = reader.take(len(MAGIC))
    if magic != MAGIC:
        raise ArchiveError(f"{name} is not an object of an archive")
    number = reader.line()
    if not number.isdigit() or int(number) < 1:
        raise damaged(name)
    if int(number) > FORMAT:
        raise NewerArchiveError(name, int(number))
    length = reader.take(_LENGTH.size)
    if _LENGTH.unpack(length)[0] > _HEAD_MAX:
        raise damaged(name)
    content = reader.take(_LENGTH.unpack(length)[0])
    head = b"%b%b\n%b%b" % (magic, number, length, content)
    return head, int(number), _check_head(content, name)


def _check_head(content: bytes, name: str) -> bytes:
    """Check the name in an object's head; return its salt, which is empty if unencrypted."""
    try:
        head = json.loads(content)
        salt = bytes.fromhex(head["salt"])
        written = head["name"]
    except (ValueError, KeyError, TypeError):
        raise damaged(name) from None
    if written != name:
        raise ArchiveError(f"{name} was renamed: it was written as {written}")
    return salt


def _blocks(
    reader: "_Reader", ciphers: list["_Cipher"], digest: "_Digest", name: str
) -> Iterator[bytes]:
    number = 0
    while True:
        content, flags = _read_block(reader, name)
        if ciphers:
            content = _decrypted(ciphers, content, number, name, flags)
        if flags & _LAST:
            if content != digest.digest() or reader.has_more():
                raise damaged(name)
            return
        block = content if flags & _PLAIN else _decompressed(content, name)
        digest.update(block)
        yield block
        number += 1


def _read_block(reader: "_Reader", name: str) -> tuple[bytes, int]:
    """Read the next block as it is stored; return its content and its flags."""
    (length_and_flags,) = _LENGTH.unpack(reader.take(_LENGTH.size))
    length = length_and_flags & (_PLAIN - 1)
    if length > _BLOCK_MAX:
        raise damaged(name)
    return reader.take(length), length_and_flags & (_LAST | _PLAIN)


def _decrypted(
    ciphers: list["_Cipher"], content: bytes, number: int, name: str, flags: int
) -> bytes:
    """Decrypt a block, and keep only the matching cipher in `ciphers`. Raises ArchiveError."""
    for cipher in ciphers:
        with suppress(InvalidTag):
            decrypted = cipher.decrypt(content, number, flags)
            ciphers[:] = [cipher]
            return decrypted
    raise WrongKeyError(
        f"{name} cannot be decrypted: the key is another one, or the object was altered"
    )


def _decompressed(content: bytes, name: str) -> bytes:
    unpacker = zlib.decompressobj()
    try:
        block = unpacker.decompress(content, BLOCK_BYTES + 1)
    except zlib.error:
        raise damaged(name) from None
    if len(block) > BLOCK_BYTES or not unpacker.eof:
        raise damaged(name)
    return block


class _Cipher:
    """Encrypts the blocks of one object."""

    def __init__(self, key: bytes, salt: bytes, head: bytes) -> None:
        derived = HKDF(algorithm=SHA256(), length=KEY_BYTES, salt=salt, info=MAGIC).derive(key)
        self._cipher = AESGCM(derived)
        self._head = sha256(head).digest()

    def encrypt(self, content: bytes, number: int, flags: int) -> bytes:
        """Encrypt a block."""
        return self._cipher.encrypt(number.to_bytes(12, "big"), content, self._around(flags))

    def decrypt(self, content: bytes, number: int, flags: int) -> bytes:
        """Decrypt a block. Raises InvalidTag."""
        return self._cipher.decrypt(number.to_bytes(12, "big"), content, self._around(flags))

    def _around(self, flags: int) -> bytes:
        return self._head + _LENGTH.pack(flags)


class _Reader:
    """Reads exact numbers of bytes from pieces of any size."""

    def __init__(self, pieces: Iterable[bytes], name: str) -> None:
        self._pieces = iter(pieces)
        self._name = name
        self._buffer = b""
        self._at = 0

    def take(self, count: int) -> bytes:
        """Read the next `count` bytes. Raises ArchiveError if there are fewer."""
        if self._at + count > len(self._buffer):
            self._fill(count)
        taken = self._buffer[self._at : self._at + count]
        self._at += count
        return taken

    def _fill(self, count: int) -> None:
        parts = [self._buffer[self._at :]]
        size = len(parts[0])
        while size < count:
            piece = next(self._pieces, None)
            if piece is None:
                raise damaged(self._name)
            parts.append(piece)
            size += len(piece)
        self._buffer = b"".join(parts)
        self._at = 0

    def line(self) -> bytes:
        """Read a short line, and return it without its newline."""
        line = b""
        while (byte := self.take(1)) != b"\n":
            line += byte
            if len(line) > 9:
                raise damaged(self._name)
        return line

    def has_more(self) -> bool:
        """Return whether any bytes are left to read."""
        return self._at < len(self._buffer) or any(self._pieces)
