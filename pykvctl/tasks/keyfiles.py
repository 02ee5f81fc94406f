"""Keys and values as JSON, YAML or JSON Lines, written and read a pair at a time.

Text stays text, and other bytes are base64: `!!binary` in YAML, `{"base64": ...}` in JSON. A name
in a JSON object can only be a string, so such a key is `base64:...` there.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import BinaryIO

from pykvctl.tasks.dumps import ETCDCTL, Dump
from pykvctl.tasks.filetext import (
    CHARS_PER_BYTE,
    CHUNK_BYTES,
    MAX_REQUEST_BYTES,
    NESTED,
    KeyFileError,
    Pair,
    Tokens,
    from_base64,
    pieces_of,
    too_large,
)
from pykvd.common.gotext.quoting import is_plain, quote

FORMATS = ("json", "jsonl", "yaml")
READ_FORMATS = ("consul", "etcdctl", *FORMATS)
#: How many characters at the start of a file are read to recognise its format.
HEAD_CHARS = 1000
BINARY_KEY = "base64:"
#: Longer keys are written behind a `?`, which YAML needs for keys of more than 1024 characters.
SIMPLE_KEY_CHARS = 250
#: The comments around a YAML export. YAML has no end marker, so without them a truncated export
#: would look complete.
YAML_BEGIN = "# begin of pykvctl export"
YAML_END = "# end of pykvctl export"

_PATH = re.compile(rb"/[\w./-]*")
_NOT_YAML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x84\x86-\x9f\ufffe\uffff]")
_COMMENT_AS_VALUE = re.compile(r":[ \t]+#\S")
_YAML_TAG = "tag:yaml.org,2002:"
_ASCII_JSON = json.JSONEncoder()
_UNICODE_JSON = json.JSONEncoder(ensure_ascii=False)


def write_pairs(pairs: Iterable[tuple[bytes, bytes]], form: str) -> Iterator[str]:
    """Yield the text of an export in the format `form`, a piece for each pair."""
    count = 0
    for count, (key, value) in enumerate(pairs, 1):
        if form == "jsonl":
            yield f'{{"key": {_json(key)}, "value": {_json(value)}}}\n'
        elif form == "json":
            yield f"{'{' if count == 1 else ','}\n  {_json_name(key)}: {_json(value)}"
        else:
            begin = f"{YAML_BEGIN}\n" if count == 1 else ""
            yield f"{begin}{_yaml_key(key)}: {_yaml_value(value)}\n"
    if form == "json" and count:
        yield "\n}\n"
    elif form == "yaml" and count:
        yield f"{YAML_END}\n"
    elif form != "jsonl" and not count:
        yield "{}\n"


def _text(data: bytes) -> str | None:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if "\0" in text else text


def _json(data: bytes) -> str:
    if is_plain(data):
        return f'"{data.decode()}"'
    text = _text(data)
    if text is None:
        return f'{{"base64": "{b64encode(data).decode()}"}}'
    encoder = _UNICODE_JSON if text.replace("\n", "").isprintable() else _ASCII_JSON
    return encoder.encode(text)


def _json_name(key: bytes) -> str:
    name = _json(key)
    is_text = name[0] == '"' and not name.startswith(BINARY_KEY, 1)
    return name if is_text else f'"{BINARY_KEY}{b64encode(key).decode()}"'


def _yaml_scalar(data: bytes) -> str:
    """Format bytes as a YAML scalar, always quoted so that parsers take `no` or `007` as text."""
    if is_plain(data):
        return f'"{data.decode()}"'
    text = _text(data)
    if text is None:
        return f'!!binary "{b64encode(data).decode()}"'
    if not text.isprintable():
        # Go's quoting is valid here, because YAML's double quotes know all of Go's escapes.
        return quote(text)
    if '"' in text or "\\" in text:
        return "'" + text.replace("'", "''") + "'"
    return f'"{text}"'


def _yaml_key(key: bytes) -> str:
    shown = key.decode() if _PATH.fullmatch(key) else _yaml_scalar(key)
    return shown if len(shown) <= SIMPLE_KEY_CHARS else f"? {shown}\n"


def _yaml_value(value: bytes) -> str:
    """Format a value for YAML; several lines become a block unless trimming would alter them."""
    if value.find(b"\n") < 0:
        return _yaml_scalar(value)
    text = _text(value) or ""
    lines = text.removesuffix("\n").split("\n")
    plain = all(line.replace("\t", "").isprintable() and line == line.rstrip() for line in lines)
    if len(lines) < 2 or not plain or not lines[-1] or not lines[0][:1].strip():
        return _yaml_scalar(value)
    head = "|" if text.endswith("\n") else "|-"
    return "\n".join([head, *(f"  {line}" if line else "" for line in lines)])


def read_pairs(
    file: BinaryIO,
    form: str = "",
    name: str = "",
    max_bytes: int = MAX_REQUEST_BYTES,
    dump: Dump | None = None,
) -> Iterator[Pair]:
    """The pairs of a file; without `form` its content decides. Raises KeyFileError.

    It gives up on a value that is far beyond `max_bytes`. `dump` reads other programs' files.
    """
    pieces = pieces_of(file)
    head = list[str]()
    start = ""
    for piece in pieces:
        head.append(piece)
        start = (start + piece).lstrip()
        if len(start) > HEAD_CHARS or len(head) > HEAD_CHARS:
            break
    form = form or _recognise(start, name)
    text = chain(head, pieces)
    dump = dump or Dump()
    if form == "yaml":
        return _read_yaml(_YamlSource(text, max_bytes), dump)
    readers = {"json": _read_json, "jsonl": _read_json_lines}
    read = (readers | {"etcdctl": dump.etcdctl, "consul": dump.consul})[form]
    return read(Tokens(text, max_bytes))


def _recognise(start: str, name: str) -> str:
    if ETCDCTL.match(start):
        return "etcdctl"
    if re.match(r"\[\s*[{\]]", start):
        return "consul"
    if not start.startswith("{"):
        return "yaml"
    is_record = re.match(r'\{[ \t]*"(key|value)"\s*:', start) and not name.endswith(".json")
    return "jsonl" if is_record or name.endswith(".jsonl") else "json"


def _read_json(tokens: Tokens) -> Iterator[Pair]:
    tokens.expect("{")
    for name in tokens.names():
        line = tokens.line
        encoded = name.removeprefix(BINARY_KEY)
        key = name.encode() if encoded == name else from_base64(encoded, line)
        yield Pair(key, tokens.data(), line)
    tokens.expect("")


def _read_json_lines(tokens: Tokens) -> Iterator[Pair]:
    while first := tokens.take():
        if first != "{":
            raise tokens.unexpected(first, "{")
        line = tokens.line
        if usual := tokens.strings_between('"key": ', ', "value": ', end="}"):
            yield Pair(usual[0], usual[1], line)
            continue
        fields = sorted((name, tokens.data()) for name in islice(tokens.names(), 3))
        if [name for name, _ in fields] != ["key", "value"]:
            raise KeyFileError(line, 'expected exactly the fields "key" and "value"')
        yield Pair(fields[0][1], fields[1][1], line)


class _YamlSource:
    """Feeds PyYAML by lines, so that an invalid character is reported with its line number."""

    def __init__(self, pieces: Iterable[str], max_bytes: int) -> None:
        self._pieces = iter(pieces)
        self._max_bytes = max_bytes
        self.line = self._next_line = self._event_line = 1
        self._unparsed = 0
        #: Lines such as `color: #ff0000`, where YAML takes the value for a comment.
        self.commented: set[int] = set()
        #: The number of YAML_BEGIN comments read so far, minus that of YAML_END comments. If it is
        #: above 0 at the end of the input, an export was truncated.
        self.open_exports = 0

    def parsed(self, line: int) -> None:
        """Reset the count of buffered text, because the YAML parser has produced an event.

        The parser keeps all text since its last event in memory.
        """
        self._event_line = line
        self._unparsed = 0

    def read(self, _size: int = -1, /) -> str:
        if self._unparsed > CHARS_PER_BYTE * self._max_bytes + CHUNK_BYTES:
            raise too_large(self._event_line, self._max_bytes)
        if text := next(self._pieces, ""):
            self.line = self._next_line
            if text.endswith("\n"):
                self._next_line += 1
            self._unparsed += len(text)
        if found := _NOT_YAML.search(text):
            raise KeyFileError(self.line, f"the character {quote(found[0])} needs an escape")
        if "#" in text:
            if _COMMENT_AS_VALUE.search(text):
                self.commented.add(self.line)
            self.open_exports += {YAML_BEGIN: 1, YAML_END: -1}.get(text.rstrip(), 0)
        return text


def _read_yaml(source: _YamlSource, dump: Dump) -> Iterator[Pair]:
    """Read the parser's events, before any scalar is taken for a number or a boolean."""
    import yaml  # noqa: PLC0415  # slow to import

    def data(event: yaml.Event, line: int) -> bytes:
        if not isinstance(event, yaml.ScalarEvent):
            alias = isinstance(event, yaml.AliasEvent)
            raise KeyFileError(line, "aliases are not supported" if alias else NESTED)
        if not (event.value or event.style) and line in source.commented:
            raise KeyFileError(line, "# begins a comment; put the value into quotes")
        if event.anchor and not (event.value or event.style or event.tag):
            raise KeyFileError(line, "& begins an anchor; put the value into quotes")
        # YAML reads a leading `&word` as an anchor and drops it from the value. The import refuses
        # aliases, so an anchor is useless and the user may have meant it as text: warn.
        if event.anchor:
            dump.note("& begins an anchor, which is not stored", line)
        if event.style in {"|", ">"} and not event.value:
            dump.note("| or > begins a block, which is empty", line)
        if event.tag == f"{_YAML_TAG}binary":
            return from_base64(event.value, line)
        if event.tag not in {None, f"{_YAML_TAG}str"}:
            raise KeyFileError(
                line, f"unknown tag {quote(str(event.tag))}; put the value into quotes"
            )
        return str(event.value).encode()

    opened = False
    events = yaml.parse(source, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
    try:
        for event in events:
            line = event.start_mark.line + 1 if event.start_mark else source.line
            source.parsed(line)
            if not isinstance(event, yaml.NodeEvent):
                is_second = opened and isinstance(event, yaml.DocumentStartEvent)
                # A `---` at the end of the file begins a second document too, but an empty one,
                # which is allowed.
                if is_second and getattr(next(events), "value", None) != "":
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
    if source.open_exports > 0:
        text = f"the export is cut off; if it is whole, append the line `{YAML_END}`"
        raise KeyFileError(source.line, text)
