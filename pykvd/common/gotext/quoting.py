"""Double-quoted strings with Go's escapes."""

import re

_SHORT = {
    "\a": "\\a",
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\v": "\\v",
    '"': '\\"',
    "\\": "\\\\",
}
_ESCAPES = {short[1]: char.encode() for char, short in _SHORT.items()}
_ESCAPE = rb"(?s)\\(?:x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|([0-7]{3})|(.))"
#: A translation table that changes exactly those bytes that would need an escape in quotes.
_KEEP_PLAIN = bytes(
    byte if 0x20 <= byte < 0x7F and byte not in b'"\\' else 0x20 for byte in range(256)
)


def is_plain(data: bytes) -> bool:
    """Whether `data` is printable ASCII that needs no escape between double quotes."""
    return data.translate(_KEEP_PLAIN) == data


def quote(value: bytes | str) -> str:
    r"""`value` between double quotes; bytes that are not UTF-8 become `\xNN`."""
    if isinstance(value, bytes):
        if is_plain(value):
            return f'"{value.decode()}"'
        value = value.decode("utf-8", "surrogateescape")
    if value.isprintable():
        return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
    return f'"{value.translate(_ESCAPED)}"'


def visible(text: str) -> str:
    """Escape unprintable characters, such as line breaks and terminal control codes."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else _escape(char) for char in text)


def _escape(char: str) -> str:
    short = _SHORT.get(char)
    if short is not None:
        return short
    if char.isprintable():
        return char
    code = ord(char)
    # This surrogate stands for a byte that was not valid UTF-8 (`surrogateescape`).
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


class _EscapeTable(dict[int, str]):
    """A table for `str.translate` that computes Go's escapes on demand.

    It caches only ASCII and undecodable bytes, so that it stays small.
    """

    def __missing__(self, code: int) -> str:
        escaped = _escape(chr(code))
        if code < 0x80 or 0xDC80 <= code <= 0xDCFF:
            self[code] = escaped
        return escaped


_ESCAPED = _EscapeTable()


def unquote(body: bytes) -> bytes:
    """The bytes that the text between two double quotes stands for; ValueError if malformed."""
    return re.sub(_ESCAPE, _unescape, body)


def _unescape(match: re.Match[bytes]) -> bytes:
    byte, short_rune, long_rune, octal, letter = match.groups()
    if byte:
        return bytes.fromhex(byte.decode())
    if short_rune or long_rune:
        code = int(short_rune or long_rune, 16)
        if code > 0x10FFFF or 0xD800 <= code <= 0xDFFF:
            raise ValueError("invalid syntax")
        return chr(code).encode()
    if octal:
        code = int(octal, 8)
        if code > 0xFF:
            raise ValueError("invalid syntax")
        return bytes([code])
    try:
        return _ESCAPES[letter.decode("latin-1")]
    except KeyError:
        raise ValueError("invalid syntax") from None
