"""Converts the values in a YAML configuration file to the values of options.

Plain values get the types that etcd's Go library gives them. PyYAML alone would read `0o777` and
`1e3` as text, `1:30` as 90, and dates as dates. Unlike in etcd, the option decides how a value is
read: a number is also a text, a list is also a text with commas, and the reverse.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING

import yaml

from pykvd.common.gotext.durations import MILLISECOND, SECOND
from pykvd.common.gotext.numbers import parse_int, parse_size, parse_uint
from pykvd.config.options import DURATION, URLS
from pykvd.config.values import quote

if TYPE_CHECKING:
    from pykvd.config.catalog import Flag

#: In a configuration file, a duration without a unit counts nanoseconds. One below this limit was
#: probably meant in seconds, and gets a warning. Read as seconds, the limit would be 115 days.
_SHORTEST_MEANT = 10 * MILLISECOND
_NULL = "tag:yaml.org,2002:null"
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", re.ASCII)
_BOOLS = dict.fromkeys(("y", "yes", "true", "on"), True) | dict.fromkeys(
    ("n", "no", "false", "off"), False
)
#: Options whose value is a comma-separated list, although they are not declared with a list type.
_LISTS = frozenset({"initial-cluster", "feature-gates"})
#: Options for which an empty string in the file means the default value, as in etcd.
_EMPTY_IS_DEFAULT = frozenset(
    {
        "auto-compaction-retention",
        "initial-cluster-state",
        "log-format",
        "log-level",
        "v2-deprecation",
    }
)


def _number(text: str) -> int | float | None:
    """Parse an unquoted YAML value as a number; returns None if it is not a number."""
    if not text[:1].isdecimal() and text[:1] not in {"+", "-", "."}:
        return None
    digits = text.replace("_", "")
    for parse in (parse_int, parse_uint):
        with suppress(ValueError):
            return parse(digits, 0)
    value = float(digits) if _FLOAT.fullmatch(digits) else None
    return int(value) if value is not None and value.is_integer() else value


def is_unset(flag: Flag, node: yaml.Node) -> bool:
    """Whether a value in the file, such as null, leaves its option at the default."""
    may_be_empty = flag.kind is URLS or flag.name in _EMPTY_IS_DEFAULT
    return node.tag == _NULL or (may_be_empty and not node.value)


def is_swallowed(node: yaml.Node) -> bool:
    """Whether YAML has taken a value such as `&word` or `!word` for an anchor or a tag."""
    is_empty = isinstance(node, yaml.ScalarNode) and not (node.value or node.style)
    return node.tag.startswith("!") or (is_empty and node.start_mark.index < node.end_mark.index)


def lacks_unit(flag: Flag, node: yaml.Node) -> bool:
    """Whether a duration is a bare number that is too small to be meant as nanoseconds."""
    if flag.kind is not DURATION or not isinstance(node, yaml.ScalarNode):
        return False
    return 0 < (_number(node.value) or 0) < _SHORTEST_MEANT


def convert(flag: Flag, node: yaml.Node) -> object:
    """Convert a YAML value for its option. Raises ValueError, which says what is expected."""
    kind = flag.kind
    if not isinstance(node, yaml.ScalarNode):
        items = _items(flag, node)
        return items if kind.file_type == "[]string" else _parse(flag, ",".join(items))
    if kind.file_type == "bool" and node.value.lower() in _BOOLS:
        return _BOOLS[node.value.lower()]
    number: float | None = parse_size(node.value) if flag.name.endswith("-bytes") else None
    if number is None and kind.high:
        number = _number(node.value)
    if number is None:
        return _parse(flag, node.value)
    if not isinstance(number, int) or not kind.low <= number <= kind.high:
        raise ValueError(f"expected a whole number from {kind.low} to {kind.high}, not {number}")
    return number / SECOND if kind is DURATION else number


def _items(flag: Flag, node: yaml.Node) -> tuple[str, ...]:
    if flag.kind.name not in {"urls", "list"} and flag.name not in _LISTS:
        raise ValueError("expected a single value")
    if not all(isinstance(item, yaml.ScalarNode) for item in node.value):
        raise ValueError("expected a list of single values, or a text with commas")
    return tuple(item.value for item in node.value)


def _parse(flag: Flag, text: str) -> object:
    try:
        return flag.kind.parse(text)
    except ValueError as error:
        expected = {
            "bool": "true or false",
            "number": "a size such as 8GB" if flag.name.endswith("-bytes") else "a whole number",
            "duration": "a duration such as 300ms or 1h30m",
        }.get(flag.kind.name, flag.kind.name.replace("|", " or ") if "|" in flag.kind.name else "")
        if flag.kind.timedelta_as_text:
            expected = "a whole number of the option's unit, bare or as in 300ms or 365d"
        problem = f"expected {expected}" if expected else error
        raise ValueError(f"invalid value {quote(text)}: {problem}") from None
