"""Numbers and booleans as package strconv reads them, and sizes for people."""

import re

from pykvd.common.gotext.quoting import quote

_PREFIXED = {"0x": 16, "0o": 8, "0b": 2}
_DIGITS = "[0-9a-z]+"
#: An unsigned integer literal of Go: `10`, `0x0a`, `0o12`, `012`, `1_000`.
_LITERAL = (
    r"0x_?[0-9a-f]+(_[0-9a-f]+)*|0b_?[01]+(_[01]+)*|0o?_?[0-7]+(_[0-7]+)*|[1-9][0-9]*(_[0-9]+)*|0"
)
#: The digit limit of a number: more than 64 bits need in any base, but far below the thousands at
#: which Python refuses to convert.
_MAX_DIGITS = 70
_SIZE = r"(?ai)([0-9]{1,20})(?:\.([0-9]{1,20}))? ?([KMGT])(I?)B?"
_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})


class NumberError(ValueError):
    """A text that strconv cannot read; `reason` is "invalid syntax" or "value out of range"."""

    def __init__(self, function: str, text: str, reason: str) -> None:
        super().__init__(f"strconv.{function}: parsing {quote(text)}: {reason}")
        self.reason = reason


class NumberSyntaxError(NumberError):
    """A text does not have the syntax of the number or boolean that was expected."""

    def __init__(self, function: str, text: str) -> None:
        super().__init__(function, text, "invalid syntax")


def _magnitude(function: str, text: str, digits: str, base: int) -> int:
    """Value of unsigned `digits`; base 0 takes the base from the prefix and allows `_`."""
    digits = digits.lower()
    if not re.fullmatch(_DIGITS if base else _LITERAL, digits):
        raise NumberSyntaxError(function, text)
    if base == 0:
        digits = digits.replace("_", "")
        base = _PREFIXED.get(digits[:2], 0)
        if base:
            digits = digits[2:]
        else:
            base = 8 if digits[0] == "0" else 10
    digits = digits.lstrip("0") or "0"
    try:
        value = int(digits[:_MAX_DIGITS], base)
    except ValueError:
        raise NumberSyntaxError(function, text) from None
    if len(digits) > _MAX_DIGITS:
        raise NumberError(function, text, "value out of range")
    return value


def parse_int(text: str, base: int = 10) -> int:
    """Parse a signed 64-bit number; a ValueError has the text of Go's strconv."""
    digits = text[1:] if text[:1] in {"+", "-"} else text
    value = _magnitude("ParseInt", text, digits, base)
    if text.startswith("-"):
        value = -value
    if not -(1 << 63) <= value < 1 << 63:
        raise NumberError("ParseInt", text, "value out of range")
    return value


def parse_uint(text: str, base: int = 10) -> int:
    """Parse an unsigned 64-bit number; a ValueError has the text of Go's strconv."""
    value = _magnitude("ParseUint", text, text, base)
    if value >= 1 << 64:
        raise NumberError("ParseUint", text, "value out of range")
    return value


def parse_bool(text: str) -> bool:
    """Parse a boolean in one of Go's twelve spellings; a ValueError has strconv's text."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise NumberSyntaxError("ParseBool", text)


def parse_size(text: str) -> int | None:
    """Bytes of a size with a unit: 1 GB is 10**9, 1 GiB is 2**30. None for any other text."""
    if not (found := re.fullmatch(_SIZE, text)):
        return None
    whole, fraction, prefix, binary = found.groups("")
    unit = (1024 if binary else 1000) ** ("KMGT".index(prefix.upper()) + 1)
    return int(int(whole + fraction) * unit // 10 ** len(fraction))


def human_bytes(size: int) -> str:
    """A size in decimal units: one decimal below ten units, none above (`2.1 MB`, `25 kB`)."""
    if size < 10:
        return f"{size} B"
    units = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
    power = 0
    while power + 1 < len(units) and size >= 1000 ** (power + 1):
        power += 1
    tenths = int(size / 1000**power * 10 + 0.5)
    if power and tenths < 100:
        return f"{tenths / 10:.1f} {units[power]}"
    return f"{tenths / 10:.0f} {units[power]}"
