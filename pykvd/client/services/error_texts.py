"""Formats the exception of a job or scheduled run for storing.

A stored error reaches all readers of its key, and the backups. An exception's message may quote a
password or a token, so by default only its type and frames are stored. The log has the rest.
"""

from __future__ import annotations

import os
import re
import socket
import traceback
from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client.errors import GiveUp, Retry

if TYPE_CHECKING:
    from collections.abc import Iterator

E = TypeVar("E", bound=BaseException)

ERROR_MAX: Final = 1000
"""The most characters of an error that are stored."""
# Matches a URL's user and password, and the values of its query.
_SECRET_OF_URL: Final = re.compile(r"""(?<=://)[^\s/]+(?=@)|(?P<name>[?&][\w.-]+=)[^\s&'"]+""")
_IS_STORABLE: Final = "_pykvd_storable"


def storable(error: E) -> E:
    """Mark an exception whose message is pykvd's own text, and so may be stored."""
    setattr(error, _IS_STORABLE, True)
    return error


def error_text(failure: BaseException, *, store_messages: bool = False) -> str:
    """Return an exception's type, and its message or where to find that.

    For an ExceptionGroup the text also has the members. In the URLs of a message, the user, the
    password and the query's values are replaced by `***`.
    """
    text = _without_secrets(_summary(failure, store_messages=store_messages))
    if store_messages or _may_store(failure) or not failure.args:
        return text[:ERROR_MAX]
    where = f" (the message is in the log of process {os.getpid()} on {socket.gethostname()})"
    return text[: ERROR_MAX - len(where)] + where


def traceback_text(failure: BaseException, *, store_messages: bool = False) -> str:
    """Return the traceback of an exception with its causes, under the rules of `error_text`."""
    lines = traceback.format_exception(failure) if store_messages else _frames(failure, set())
    return _without_secrets("".join(lines))


def _without_secrets(text: str) -> str:
    return _SECRET_OF_URL.sub(r"\g<name>***", text)


def _may_store(failure: BaseException) -> bool:
    # A subclass of Retry may have any message.
    return isinstance(failure, GiveUp) or type(failure) is Retry or _IS_STORABLE in vars(failure)


def _summary(failure: BaseException, *, store_messages: bool) -> str:
    kind = type(failure)
    if store_messages or _may_store(failure):
        lines = traceback.format_exception_only(failure)
        # The later lines are the exception's notes, which any code may have added on its way.
        text = "".join(lines if store_messages else lines[:1]).strip()
    elif kind.__module__ in {"builtins", "__main__"}:
        text = kind.__qualname__
    else:
        text = f"{kind.__module__}.{kind.__qualname__}"
    if isinstance(failure, BaseExceptionGroup):
        members = (_summary(each, store_messages=store_messages) for each in failure.exceptions)
        return f"{text}: {'; '.join(members)}"
    return text


def _frames(failure: BaseException | None, seen: set[int]) -> Iterator[str]:
    """Yield a traceback's lines without messages, and without source lines, which quote them."""
    chain = []
    while failure is not None and id(failure) not in seen:
        seen.add(id(failure))
        chain.append(failure)
        failure = failure.__cause__ if failure.__suppress_context__ else failure.__context__
    for each in reversed(chain):
        yield "Traceback (most recent call last):\n"
        for frame, line in traceback.walk_tb(each.__traceback__):
            yield f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}\n'
        yield _summary(each, store_messages=False) + "\n"
        for member in each.exceptions if isinstance(each, BaseExceptionGroup) else ():
            yield from _frames(member, seen)
