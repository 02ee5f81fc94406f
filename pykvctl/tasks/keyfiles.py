"""Keys and values as JSON, YAML or JSON Lines, written and read a pair at a time.

Text stays text, and other bytes are base64: `!!binary` in YAML, `{"base64": ...}` in JSON. A name
in a JSON object can only be a string, so such a key is `base64:...` there.
"""

import io
import json
import re
from base64 import b64decode, b64encode
from codecs import BOM_UTF16_BE, BOM_UTF16_LE, getincrementaldecoder
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import BinaryIO, NamedTuple

from pykvd.common.gotext.quoting import quote

FORMATS = ("json", "jsonl", "yaml")
CHUNK_BYTES = 1 << 16
BINARY_KEY = "base64:"
#: YAML needs a `?` before keys of more than 1024 characters.
SIMPLE_KEY_CHARS = 250

_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|[\w.+-]+|\S')
_BARE = re.compile(r"true|false|-?[0-9][0-9.eE+-]*")
_PATH = re.compile(r"/[\w./-]*", re.ASCII)
_NOT_YAML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x84\x86-\x9f\ufffe\uffff]")
_NESTED = "a value must be text; put a nested document into quotes"
_YAML_TAG = "tag:yaml.org,2002:"


class Pair(NamedTuple):
    """A key and its value, and the line at which they begin."""

    key: bytes
    value: bytes
    line: int = 0


class KeyFileError(Exception):
    """A file that cannot be read."""

    def __init__(self, line: int, text: str) -> None:
        super().__init__(f"line {line}: {text}")


def write_pairs(pairs: Iterable[Pair], form: str) -> Iterator[str]:
    """The pieces of a file."""
    count = 0
    for count, (key, value, _) in enumerate(pairs, 1):
        if form == "jsonl":
            yield f'{{"key": {_json(key)}, "value": {_json(value)}}}\n'
        elif form == "json":
            name = key
            if _text(key) is None or key.startswith(BINARY_KEY.encode()):
                name = BINARY_KEY.encode() + b64encode(key)
            yield ("{" if count == 1 else ",") + f"\n  {_json(name)}: {_json(value)}"
        else:
            yield f"{_yaml_key(key)}: {_yaml_value(value)}\n"
    if form == "json" and count:
        yield "\n}\n"
    elif form != "jsonl" and not count:
        yield "{}\n"


def _text(data: bytes) -> str | None:
    try:
        return None if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return None


def _json(data: bytes) -> str:
    text = _text(data)
    if text is None:
        return f'{{"base64": "{b64encode(data).decode()}"}}'
    return json.dumps(text, ensure_ascii=not text.replace("\n", "").isprintable())


def _yaml_scalar(data: bytes) -> str:
    """Always quoted, so that every parser takes `no` or `007` as text."""
    text = _text(data)
    if text is None:
        return f'!!binary "{b64encode(data).decode()}"'
    if not text.isprintable():
        return quote(text)  # YAML has all of Go's escapes
    if '"' in text or "\\" in text:
        return "'" + text.replace("'", "''") + "'"
    return f'"{text}"'


def _yaml_key(key: bytes) -> str:
    text = _text(key) or ""
    shown = text if _PATH.fullmatch(text) else _yaml_scalar(key)
    return shown if len(shown) <= SIMPLE_KEY_CHARS else f"? {shown}\n"


def _yaml_value(value: bytes) -> str:
    """Several lines are a block, unless an editor that trims blanks would change them."""
    text = _text(value) or ""
    lines = text.removesuffix("\n").split("\n")
    plain = all(line.replace("\t", "").isprintable() and line == line.rstrip() for line in lines)
    if len(lines) < 2 or not plain or not lines[-1] or not lines[0][:1].strip():
        return _yaml_scalar(value)
    head = "|" if text.endswith("\n") else "|-"
    return "\n".join([head, *(f"  {line}" if line else "" for line in lines)])


def read_pairs(file: BinaryIO, form: str = "", name: str = "") -> Iterator[Pair]:
    """The pairs of a file; without `form` its content decides. Raises KeyFileError."""
    lines = _lines(file)
    head = []
    for line in lines:
        head.append(line)
        if line.strip():
            break
    first = head[-1].strip() if head else ""
    if not form and first.startswith("{"):
        is_record = re.match(r'\{\s*"(key|value)"\s*:', first) and not name.endswith(".json")
        form = "jsonl" if is_record or name.endswith(".jsonl") else "json"
    read = {"json": _read_json, "jsonl": _read_json_lines}.get(form, _read_yaml)
    return read(chain(head, lines))


def _lines(file: BinaryIO) -> Iterator[str]:
    """Lines of UTF-8, or of UTF-16 with a byte order mark, as PowerShell writes it."""
    data = file.read(CHUNK_BYTES)
    encoding = "utf-16" if data[:2] in {BOM_UTF16_LE, BOM_UTF16_BE} else "utf-8-sig"
    decoder = io.IncrementalNewlineDecoder(
        getincrementaldecoder(encoding)("surrogateescape"), translate=True
    )
    number, pieces = 1, []
    try:
        while True:
            for piece in io.StringIO(decoder.decode(data, final=not data)):
                piece.encode()
                pieces.append(piece)
                if piece.endswith("\n"):
                    yield "".join(pieces)
                    number, pieces = number + 1, []
            if not data:
                break
            data = file.read(CHUNK_BYTES)
    except UnicodeError:
        raise KeyFileError(number, "the file is not UTF-8") from None
    if pieces:
        yield "".join(pieces)


class _Tokens:
    """The tokens of JSON text. The standard parser needs a whole document, and rounds numbers."""

    def __init__(self, lines: Iterable[str]) -> None:
        self.line = 1
        self._all = (
            (number, token[0])
            for number, line in enumerate(lines, 1)
            for token in _TOKEN.finditer(line)
        )

    def take(self) -> str:
        """The next token; empty at the end."""
        self.line, token = next(self._all, (self.line, ""))
        return token

    def unexpected(self, token: str, wanted: str) -> KeyFileError:
        found = quote(token[:30]) if token else "the end of the file"
        return KeyFileError(self.line, f"expected {wanted}, found {found}")

    def names(self) -> Iterator[str]:
        """The names of an object after its `{`; the caller reads the value of each."""
        token = self.take()
        if token == "}":  # noqa: S105
            return
        while True:
            name = self.string(token)
            if (token := self.take()) != ":":
                raise self.unexpected(token, "a colon")
            yield name
            if (token := self.take()) == "}":
                return
            if token != ",":  # noqa: S105
                raise self.unexpected(token, "a comma or }")
            token = self.take()

    def string(self, token: str) -> str:
        if not token.startswith('"'):
            raise self.unexpected(token, "text in double quotes")
        try:
            text: str = json.loads(token)
            text.encode()
        except ValueError as error:
            reason = getattr(error, "msg", "Half of a surrogate pair").removesuffix(" at")
            raise KeyFileError(self.line, f"bad string: {reason.lower()}") from None
        return text

    def data(self) -> bytes:
        """A value; numbers and booleans are taken as they are written."""
        token = self.take()
        if token not in {"{", "["}:
            return (token if _BARE.fullmatch(token) else self.string(token)).encode()
        names = self.names()
        if token == "[" or next(names, None) != "base64":  # noqa: S105
            raise KeyFileError(self.line, _NESTED)
        data = _base64(self.string(self.take()), self.line)
        if next(names, None) is not None:
            raise KeyFileError(self.line, _NESTED)
        return data


def _base64(text: str, line: int) -> bytes:
    try:
        return b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise KeyFileError(line, "bad base64") from None


def _read_json(lines: Iterable[str]) -> Iterator[Pair]:
    tokens = _Tokens(lines)
    if (first := tokens.take()) != "{":
        raise tokens.unexpected(first, "{")
    for name in tokens.names():
        line, encoded = tokens.line, name.removeprefix(BINARY_KEY)
        key = name.encode() if encoded == name else _base64(encoded, line)
        yield Pair(key, tokens.data(), line)
    if rest := tokens.take():
        raise tokens.unexpected(rest, "the end of the file")


def _read_json_lines(lines: Iterable[str]) -> Iterator[Pair]:
    tokens = _Tokens(lines)
    while first := tokens.take():
        if first != "{":
            raise tokens.unexpected(first, "{")
        line = tokens.line
        fields = sorted((name, tokens.data()) for name in tokens.names())
        if [name for name, _ in fields] != ["key", "value"]:
            raise KeyFileError(line, 'expected exactly the fields "key" and "value"')
        yield Pair(fields[0][1], fields[1][1], line)


class _YamlSource:
    """Lines as the file that the YAML parser reads; its own errors of characters name no line."""

    def __init__(self, lines: Iterable[str]) -> None:
        self._lines = enumerate(lines, 1)
        self.line = 1

    def read(self, _size: int = -1, /) -> str:
        self.line, text = next(self._lines, (self.line, ""))
        if found := _NOT_YAML.search(text):
            raise KeyFileError(self.line, f"the character {quote(found[0])} needs an escape")
        return text


def _read_yaml(lines: Iterable[str]) -> Iterator[Pair]:
    """Read the parser's events, before any scalar is taken for a number or a boolean."""
    import yaml  # noqa: PLC0415  # slow to import

    def data(event: yaml.Event, line: int) -> bytes:
        if not isinstance(event, yaml.ScalarEvent):
            alias = isinstance(event, yaml.AliasEvent)
            raise KeyFileError(line, "aliases are not supported" if alias else _NESTED)
        if event.tag == f"{_YAML_TAG}binary":
            return _base64(event.value, line)
        if event.tag not in {None, f"{_YAML_TAG}str"}:
            raise KeyFileError(
                line, f"unknown tag {quote(str(event.tag))}; put the value into quotes"
            )
        return str(event.value).encode()

    source, opened = _YamlSource(lines), False
    events = yaml.parse(source, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
    try:
        for event in events:
            line = event.start_mark.line + 1 if event.start_mark else source.line
            if not isinstance(event, yaml.NodeEvent):
                if opened and isinstance(event, yaml.DocumentStartEvent):
                    raise KeyFileError(line, "a second document begins")
            elif opened:
                yield Pair(data(event, line), data(next(events), line), line)
            elif not (opened := isinstance(event, yaml.MappingStartEvent)):
                raise KeyFileError(line, "expected `key: value`")
    except yaml.MarkedYAMLError as error:
        mark = error.context_mark if "scanning" in str(error.context) else error.problem_mark
        raise KeyFileError(mark.line + 1 if mark else source.line, str(error.problem)) from None
    except (yaml.YAMLError, UnicodeError):
        raise KeyFileError(source.line, "invalid character") from None
