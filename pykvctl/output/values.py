"""Values as people can read them: Kubernetes' protobuf, JSON and text, in lines."""

import json
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from difflib import unified_diff
from functools import lru_cache
from typing import NamedTuple
from zlib import crc32

from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import is_plain, quote, visible

#: Values of up to this many bytes are shown whole and in quotes, unless they have several lines.
SHORT_BYTES = 60
MAX_DEPTH = 32
#: If two values differ in more lines than this, all are shown as removed and added, because a line
#: diff would take too long.
MAX_COMPARED_LINES = 2000

_KUBERNETES = b"k8s\0"
_ENCRYPTED = re.compile(rb"k8s:enc:([a-z]+):v\d+:")
_JSON_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[\w.+-]+|\S')
#: Matches the start of any text that `json.loads` may accept. This test is much faster than letting
#: `json.loads` refuse other text.
_JSON_START = re.compile(r'\s*+(?:[{["]|(?:true|false|null|NaN|-?Infinity|[\d.eE+-]++)\s*+\Z)')
_CONTROL = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")
#: The field names of Kubernetes' ObjectMeta, which is field 1 of every kind of object. Naming the
#: other fields would need each kind's schema.
_METADATA = {
    1: "name",
    2: "generateName",
    3: "namespace",
    5: "uid",
    6: "resourceVersion",
    7: "generation",
    8: "creationTimestamp",
    9: "deletionTimestamp",
    11: "labels",
    12: "annotations",
    13: "ownerReferences",
    14: "finalizers",
    17: "managedFields",
}

_Fields = list[tuple[int, int | bytes]]
_human_bytes = lru_cache(maxsize=1024)(human_bytes)


class Readable(NamedTuple):
    """A summary line for a value, and its content unless the summary has all of it.

    `named` says that the line names a Kubernetes object.
    """

    summary: str
    lines: list[str] | None = None
    named: bool = False


def readable(value: bytes) -> Readable:
    """Decode a value as far as possible; no control character is left in the result."""
    size = _human_bytes(len(value))
    if value.startswith(_KUBERNETES) and (found := _kubernetes(value[len(_KUBERNETES) :], size)):
        return found
    if encrypted := _ENCRYPTED.match(value):
        return Readable(f"encrypted by Kubernetes with {encrypted[1].decode()}, {_opaque(value)}")
    text = _text(value)
    if len(value) <= SHORT_BYTES and "\n" not in (text or "").rstrip("\n"):
        return Readable(quote(value))
    if text is None:
        return Readable(_opaque(value))
    return _json(text, size) or Readable(f"text, {size}", _text_lines(text))


def described(
    before: bytes | None, after: bytes | None, *, whole: bool = False
) -> tuple[str, list[str]]:
    """Return a summary of a value's change, and its diff lines; None is a missing value.

    A Kubernetes object that is added or removed is only named, unless `whole` is set.
    """
    if before is None or after is None:
        only = readable(before or after or b"")
        sign = "+" if before is None else "-"
        shown = only.lines if whole or not only.named else None
        return only.summary, [f"{sign} {line}" for line in shown or ()]
    old = readable(before)
    new = readable(after)
    if before == after:
        return f"{new.summary} (written again)", []
    if old.lines is None and new.lines is None:
        return f"{old.summary} -> {new.summary}", []
    return new.summary, _changed_lines(old, new) or ["  (only the encoding or layout differs)"]


def _changed_lines(before: Readable, after: Readable) -> list[str]:
    """The lines that differ behind `-` and `+`, with a line of context; `...` marks gaps."""
    old, new = (each.lines or [each.summary] for each in (before, after))
    shorter = min(len(old), len(new))
    start = next((at for at in range(shorter) if old[at] != new[at]), shorter)
    end = next((at for at in range(shorter - start) if old[~at] != new[~at]), shorter - start)
    start, end = max(start - 1, 0), max(end - 1, 0)
    old, new = old[start : len(old) - end], new[start : len(new) - end]
    if len(old) + len(new) > MAX_COMPARED_LINES:
        return [*(f"- {line}" for line in old), *(f"+ {line}" for line in new)]
    found = list(unified_diff(old, new, n=1, lineterm=""))[3:]
    return ["..." if line.startswith("@@") else f"{line[0]} {line[1:]}" for line in found]


def _text(data: bytes) -> str | None:
    if is_plain(data):
        return data.decode()
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROL.search(text) else text


def _text_lines(text: str) -> list[str]:
    return [visible(line) for line in text.removesuffix("\n").split("\n")]


def _opaque(data: bytes) -> str:
    """Describe binary data, with a checksum so that a change shows."""
    return f"{len(data)} bytes (crc32 {crc32(data):08x})"


def _json(text: str, size: str) -> Readable | None:
    if not _JSON_START.match(text):
        return None
    try:
        parsed = json.loads(text)
    except (ValueError, RecursionError):
        return None
    # Indent the value's original JSON tokens, because printing the parsed value would round
    # numbers.
    lines = []
    line = ""
    depth = 0
    for token in _JSON_TOKEN.findall(text):
        if token in {"}", "]"}:
            lines.append(line)
            depth -= 1
            line = "  " * min(depth, MAX_DEPTH)
        line += ": " if token == ":" else token  # noqa: S105
        if token in {"{", "["}:
            depth += 1
        if token in {"{", "[", ","}:
            lines.append(line)
            line = "  " * min(depth, MAX_DEPTH)
    lines = [visible(each) for each in (*lines, line)]
    match parsed:
        case {"kind": str(kind), "metadata": {"name": str(name)} as metadata}:
            return _object(kind, str(metadata.get("namespace", "")), name, size, lines)
    return Readable(f"JSON, {size}", lines)


def _object(kind: str, namespace: str, name: str, size: str, lines: list[str]) -> Readable:
    path = f"{namespace}/{name}" if namespace else name
    return Readable(visible(f"{kind} {path}, {size}"), lines, named=True)


def _kubernetes(envelope: bytes, size: str) -> Readable | None:
    """Decode runtime.Unknown: field 1 has the API version and the kind, field 2 the object."""

    def at(data: bytes, *path: int) -> bytes:
        for number in path:
            found = dict(_fields(data) or ()).get(number)
            data = found if isinstance(found, bytes) else b""
        return data

    version, kind, name, namespace = (
        at(envelope, *path).decode(errors="replace")
        for path in ((1, 1), (1, 2), (2, 1, 1), (2, 1, 3))
    )
    fields = _fields(at(envelope, 2))
    if not kind or fields is None:
        return None
    lines = [f"apiVersion: {quote(version)}", *_message_lines(fields, "", 0)]
    return _object(kind, namespace, name, size, lines)


def _fields(data: bytes) -> _Fields | None:
    """The numbers and contents of the fields of a protobuf message; None if it is malformed."""
    position = 0
    found = _Fields()

    def varint() -> int:
        nonlocal position
        value = 0
        for shift in range(0, 70, 7):
            value |= (data[position] & 0x7F) << shift
            position += 1
            if data[position - 1] < 0x80:
                return value
        raise IndexError

    try:
        while position < len(data):
            number, wire_type = divmod(varint(), 8)
            if not number or wire_type not in {0, 1, 2, 5}:
                return None
            if wire_type == 0:
                value = varint()
                found.append((number, value - (value >> 63 << 64)))
            else:
                size = varint() if wire_type == 2 else 8 if wire_type == 1 else 4
                found.append((number, data[position : position + size]))
                position += size
    except IndexError:
        return None
    return found if position == len(data) else None


def _message_lines(fields: _Fields, path: str, depth: int) -> Iterator[str]:
    """Yield a line for each non-empty protobuf field, labelled with its path of field numbers."""
    for number, content in fields:
        name = _METADATA.get(number, number) if path == "metadata." else number
        here = "metadata" if (path, number) == ("", 1) else f"{path}{name}"
        if isinstance(content, int):
            if content:
                yield f"{here}: {content}"
        # Show only the size of managedFields, which is long and merely describes the other fields.
        elif name == "managedFields":
            yield f"{here}: {len(content)} bytes"
        elif content:
            yield from _field_lines(content, here, depth)


def _field_lines(content: bytes, path: str, depth: int) -> Iterator[str]:
    """Yield the lines for a protobuf field that may be a string, bytes or a nested message.

    The wire format does not tell these apart, so printable text counts as a string.
    """
    text = _text(content)
    is_string = text is not None and text.isprintable()
    match None if is_string or depth >= MAX_DEPTH else _fields(content):
        case None if text is None:
            yield f"{path}: {_opaque(content)}"
        case None if is_string:
            yield f"{path}: {text}"
        case None:
            yield from (f"{path}| {line}" for line in _text_lines(str(text)))
        case [(1, int(seconds)), *_] if path.endswith("Timestamp") and 0 < seconds < 1 << 33:
            yield f"{path}: {datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"
        # protobuf encodes a map entry as a message with the key in field 1 and the value in field
        # 2, so show a message of that shape as `path[key]`.
        case [(1, bytes(key)), (2, bytes(value))] if re.fullmatch(rb"[\w./-]+", key):
            yield from _field_lines(value, f"{path}[{key.decode()}]", depth + 1)
        case fields:
            yield from _message_lines(fields or [], f"{path}.", depth + 1)
