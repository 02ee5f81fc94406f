"""Parses the parameters of a request for keys, with etcd's errors."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import parse_qsl, unquote_to_bytes

from pykvd.api.v2.changes import KeyRequest
from pykvd.api.v2.errors import (
    INDEX_NOT_A_NUMBER,
    INVALID_FIELD,
    INVALID_FORM,
    PREVIOUS_VALUE_REQUIRED,
    REFRESH_WITH_VALUE,
    REFRESH_WITHOUT_TTL,
    TTL_NOT_A_NUMBER,
    V2Error,
)
from pykvd.api.v2.nodes import clean, to_text
from pykvd.net.http.message import split_target

if TYPE_CHECKING:
    from pykvd.net.http import Exchange, Head

KEYS: Final = "/v2/keys"
#: Limits for a new v2 key: the depth of its path, and that depth times the path's length. They
#: bound the storage that one key needs, because each of its parent directories is stored with its
#: whole path.
MAX_DEPTH: Final = 256
MAX_DEPTH_TIMES_LENGTH: Final = 1 << 20

_FORM: Final = "application/x-www-form-urlencoded"
_BROKEN_ESCAPE: Final = re.compile(r"%(?![0-9a-fA-F]{2}).{0,2}")
_MAX_UINT: Final = 2**64 - 1
_BOOLEANS: Final = dict.fromkeys(("1", "t", "T", "TRUE", "true", "True"), True) | dict.fromkeys(
    ("0", "f", "F", "FALSE", "false", "False"), False
)


class Form:
    """The parameters of an HTTP request, from its form body and its query string.

    The first value of a name counts, and the body takes precedence over the query.
    """

    def __init__(self, exchange: Exchange) -> None:
        head = exchange.head
        texts = [head.query]
        kind = head.headers.get("content-type", "").partition(";")[0].strip().lower()
        if head.method in {"PUT", "POST"} and kind == _FORM:
            texts.insert(0, exchange.body.decode("latin-1"))
        self._values: dict[str, str] = {}
        for text in texts:
            if broken := _BROKEN_ESCAPE.search(text):
                raise V2Error(INVALID_FORM, f'invalid URL escape "{broken.group()}"')
            # Decoding as Latin-1 preserves the raw bytes, whether they are percent-escaped or not.
            for name, value in parse_qsl(text, keep_blank_values=True, encoding="latin-1"):
                self._values.setdefault(name, to_text(value.encode("latin-1")))

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def text(self, name: str) -> str:
        """Return a parameter as it is, empty if it is missing."""
        return self._values.get(name, "")

    def number(self, name: str, code: int = INDEX_NOT_A_NUMBER) -> int:
        """Return an unsigned number, 0 if it is missing. Raises V2Error with `code`."""
        text = self._values.get(name, "0")
        if text.isascii() and text.isdecimal() and len(text) <= 20 and int(text) <= _MAX_UINT:
            return int(text)
        raise V2Error(code, f'invalid value for "{name}"')

    def flag(self, name: str, cause: str = "") -> bool:
        """Return a boolean as Go reads it, False if it is missing. Raises V2Error."""
        value = _BOOLEANS.get(self._values.get(name, "false"))
        if value is None:
            raise V2Error(INVALID_FIELD, cause or f'invalid value for "{name}"')
        return value


class Query(NamedTuple):
    """A parsed `/v2/keys` request: a change, or a read with its options."""

    request: KeyRequest
    wait: bool
    wait_index: int
    stream: bool
    quorum: bool
    in_order: bool
    silent: bool
    """Whether the response to a change leaves out the nodes (`noValueOnSuccess`)."""


def path_of(head: Head) -> str:
    """The path of a request; unlike `head.path` it keeps bytes that are not UTF-8."""
    return to_text(unquote_to_bytes(split_target(head.target)[0].encode("latin-1")))


def read_query(exchange: Exchange, path: str) -> Query:
    """Read a request for a key. Raises V2Error; the checks and their order are those of etcd."""
    form = Form(exchange)
    method = exchange.head.method
    previous_index = form.number("prevIndex")
    wait_index = form.number("waitIndex")
    recursive, in_order, wait, is_dir, quorum, stream = map(
        form.flag, ("recursive", "sorted", "wait", "dir", "quorum", "stream")
    )
    if wait and method != "GET":
        raise V2Error(INVALID_FIELD, '"wait" can only be used with GET requests')
    previous_value = form.text("prevValue")
    if "prevValue" in form and not previous_value:
        raise V2Error(PREVIOUS_VALUE_REQUIRED, '"prevValue" cannot be empty')
    silent = form.flag("noValueOnSuccess")
    ttl = form.number("ttl", TTL_NOT_A_NUMBER) if form.text("ttl") else None
    exists = form.flag("prevExist", "invalid value for prevExist")
    refresh = form.flag("refresh", "invalid value for refresh")
    if refresh and form.text("value"):
        raise V2Error(REFRESH_WITH_VALUE, "A value was provided on a refresh")
    if refresh and ttl is None:
        raise V2Error(REFRESH_WITHOUT_TTL, "No TTL value set")
    conditional = bool(previous_index or previous_value)
    request = KeyRequest(
        action=_action(method, exists if "prevExist" in form else None, conditional=conditional),
        path=clean(path),
        value=form.text("value"),
        is_dir=is_dir,
        recursive=recursive,
        in_order=method == "POST",
        ttl=ttl if method in {"PUT", "POST"} else None,
        refresh=refresh,
        previous_value=previous_value,
        previous_index=previous_index,
    )
    if request.action in {"create", "set"}:
        _check_depth(request)
    return Query(request, wait, wait_index, stream, quorum, in_order, silent)


def _check_depth(request: KeyRequest) -> None:
    depth = request.path.count("/")
    if request.in_order:
        # An in-order key is created one level below the requested path.
        depth += 1
    length = len(request.path)
    if depth > MAX_DEPTH:
        raise V2Error(INVALID_FIELD, f"the key has {depth} levels; the limit is {MAX_DEPTH}")
    if depth > (most := MAX_DEPTH_TIMES_LENGTH // length):
        raise V2Error(
            INVALID_FIELD, f"the key has {depth} levels; at its length the limit is {most}"
        )


def _action(method: str, exists: bool | None, *, conditional: bool) -> str:
    """Return the v2 action name of a request, which its event will carry too."""
    if method == "POST":
        return "create"
    if method == "DELETE":
        return "compareAndDelete" if conditional else "delete"
    if method != "PUT":
        return "get"
    if exists is False:
        return "create"
    if conditional:
        return "compareAndSwap"
    return "set" if exists is None else "update"
