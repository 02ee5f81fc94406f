"""The text of a file of keys, and its JSON, read in bounded memory however long its lines are."""

import io
import json
import re
from binascii import a2b_base64
from collections.abc import Iterable, Iterator
from functools import partial
from typing import BinaryIO, NamedTuple

from pykvctl.terminal.export_stream import FAILURE_LINE
from pykvd.common.files.text import decode_text
from pykvd.common.gotext.quoting import quote

CHUNK_BYTES = 1 << 16
#: The largest request that servers accept by default.
MAX_REQUEST_BYTES = 1536 << 10
#: The most characters that one byte of a value can take in a file, as in `\u0001`.
CHARS_PER_BYTE = 6
NESTED = "a value must be text; put a nested document into quotes"

# Matches a JSON token. The quantifiers are possessive, since otherwise each escape in a string
# would take memory for backtracking.
_TOKEN = re.compile(r'"[^"\\\n]*+(?:\\.[^"\\\n]*+)*+"|[\w.+-]+|\S')
_BARE = re.compile(r"true|false|-?[0-9][0-9.eE+-]*")
_DECODER = json.JSONDecoder()


class Pair(NamedTuple):
    """A key and its value, and the line at which they begin."""

    key: bytes
    value: bytes
    line: int = 0


class KeyFileError(Exception):
    """A file of keys that cannot be imported; the message names the line of the fault."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(f"line {line}: {text}")


def too_large(line: int, max_bytes: int) -> KeyFileError:
    """The error for a value that does not fit into a request."""
    text = f"a request may have {max_bytes} bytes; --max-request-bytes changes that"
    return KeyFileError(line, f"the value is too large: {text}")


def from_base64(text: object, line: int) -> bytes:
    """Decode base64, which may have blanks; raises KeyFileError."""
    try:
        if isinstance(text, str):
            return a2b_base64("".join(text.split()), strict_mode=True)
    except ValueError:
        pass
    raise KeyFileError(line, "bad base64")


def pieces_of(file: BinaryIO) -> Iterator[str]:
    """Yield a file's lines, long lines in parts; raises KeyFileError."""
    number = 1
    begun = ""
    try:
        for text in _with_plain_line_ends(file):
            for piece in io.StringIO(text):
                piece.encode()
                begun += piece
                if begun == FAILURE_LINE:
                    raise KeyFileError(number, "the export that wrote this has failed")
                if piece.endswith("\n") or len(begun) > CHUNK_BYTES:
                    yield begun
                    begun = ""
                    if piece.endswith("\n"):
                        number += 1
    except UnicodeError:
        raise KeyFileError(number, "the file is not UTF-8") from None
    if begun:
        yield begun


def _with_plain_line_ends(file: BinaryIO) -> Iterator[str]:
    line_ends = io.IncrementalNewlineDecoder(None, translate=True)
    yield from map(line_ends.decode, decode_text(iter(partial(file.read, CHUNK_BYTES), b"")))
    yield line_ends.decode("", final=True)


class Tokens:
    """The tokens of JSON text. The standard parser needs a whole document, and rounds numbers."""

    def __init__(self, pieces: Iterable[str], max_bytes: int) -> None:
        self.line = 1
        self._pieces = iter(pieces)
        self._max_bytes = max_bytes
        self._text = ""
        #: Where the last token begins and ends in `_text`.
        self._start = self._end = 0
        self._lines_before = 0

    def take(self) -> str:
        """Consume and return the next JSON token; empty at the end of the file."""
        # Fast path: a token that is followed by more buffered text cannot have been cut off.
        text = self._text
        found = _TOKEN.search(text, self._end)
        if found and found[0] != '"' and found.end() < len(text):
            self._move_to(found.start())
            self._end = found.end()
            self.line = self._lines_before + 1
            return found[0]
        while True:
            found = _TOKEN.search(self._text, self._end)
            self._move_to(found.start() if found else len(self._text))
            if (found and self._is_whole(found)) or not self._read_more():
                break
        if not found:
            return ""
        self.line = self._lines_before + 1
        self._end = found.end()
        return found[0]

    def strings_between(self, *separators: str, end: str = "") -> list[bytes]:
        """Fast path: read several JSON strings at once if exactly `separators` precede them.

        `end` must follow the last string.

        Each string follows one separator. If the line goes on differently, this takes nothing and
        returns no strings: reading by tokens then finds out why.
        """
        text = self._text
        position = self._end
        strings = []
        for separator in separators:
            if not text.startswith(f'{separator}"', position):
                return []
            try:
                string, position = _DECODER.raw_decode(text, position + len(separator))
                strings.append(string.encode())
            except ValueError:
                return []
        if not text.startswith(end, position):
            return []
        self._end = position + len(end)
        return strings

    def _is_whole(self, token: re.Match[str]) -> bool:
        # A lone quote begins a string whose end is not in the buffer. A string must end on its own
        # line, so reading more helps only until that line is complete.
        if token[0] == '"':
            return self._text.find("\n", token.end()) >= 0
        return token.end() < len(self._text)

    def _move_to(self, start: int) -> None:
        self._lines_before += self._text.count("\n", self._start, start)
        self._start = self._end = start

    def _read_more(self) -> bool:
        """At least double the buffered text by reading on; False at the end of the file."""
        kept = self._text[self._start :]
        more = io.StringIO()
        if len(kept) > CHARS_PER_BYTE * self._max_bytes:
            raise too_large(self._lines_before + 1, self._max_bytes)
        for piece in self._pieces:
            more.write(piece)
            if more.tell() > max(len(kept), CHUNK_BYTES):
                break
        if more.tell():
            self._text = kept + more.getvalue()
            self._start = 0
            self._end = 0
        return bool(more.tell())

    def unexpected(self, token: str, wanted: str) -> KeyFileError:
        """The error for a token in the wrong place."""
        found = quote(token[:30]) if token else "the end of the file"
        return KeyFileError(self.line, f"expected {wanted}, found {found}")

    def expect(self, wanted: str) -> None:
        """Consume the next token, and raise unless it is `wanted`; "" is the end of the file."""
        if (token := self.take()) != wanted:
            raise self.unexpected(token, wanted or "the end of the file")

    def items(self, closing: str) -> Iterator[str]:
        """The first token of each item of an open object or array; the caller reads the rest."""
        token = self.take()
        if token == closing:
            return
        while True:
            yield token
            if (token := self.take()) == closing:
                return
            if token != ",":  # noqa: S105
                raise self.unexpected(token, f"a comma or {closing}")
            token = self.take()

    def names(self) -> Iterator[str]:
        """The names of an object after its `{`; the caller reads the value of each."""
        for first in self.items("}"):
            name = self.string(first)
            if (token := self.take()) != ":":
                raise self.unexpected(token, "a colon")
            yield name

    def string(self, token: str) -> str:
        """Decode a JSON string token; raises KeyFileError for any other token."""
        if not token.startswith('"'):
            raise self.unexpected(token, "text in double quotes")
        try:
            text: str = _DECODER.raw_decode(token)[0]
            text.encode()
        except ValueError as error:
            reason = getattr(error, "msg", "Half of a surrogate pair").removesuffix(" at")
            raise KeyFileError(self.line, f"bad string: {reason.lower()}") from None
        return text

    def data(self) -> bytes:
        """Read the next JSON value as bytes; numbers and booleans are taken as they are written."""
        if usual := self.strings_between(" "):
            return usual[0]
        token = self.take()
        if token not in {"{", "["}:
            return (token if _BARE.fullmatch(token) else self.string(token)).encode()
        names = self.names()
        if token == "[" or next(names, None) != "base64":  # noqa: S105
            raise KeyFileError(self.line, NESTED)
        data = from_base64(self.string(self.take()), self.line)
        if next(names, None) is not None:
            raise KeyFileError(self.line, NESTED)
        return data

    def record(self, first: str) -> dict[str, object]:
        """Parse the JSON object that the token `first` opens, with the faster `json` module."""
        if first != "{":
            raise self.unexpected(first, "{")
        while True:
            try:
                found: dict[str, object]
                found, self._end = _DECODER.raw_decode(self._text, self._start)
            except json.JSONDecodeError as error:
                # Only an error in the last token, such as `\u12` or `fals`, may mean that the
                # buffer ends within the object, so that reading more helps.
                cut = error.msg.startswith("Unterminated") or len(self._text) - error.pos < 12
                if not (cut and self._read_more()):
                    line = self.line + self._text.count("\n", self._start, error.pos)
                    raise KeyFileError(line, error.msg.lower().removesuffix(" at")) from None
            except (ValueError, RecursionError):
                raise KeyFileError(self.line, "a number is too long, or nesting too deep") from None
            else:
                return found
