"""Formats the exception of a job or scheduled run for storing, without the secrets of URLs."""

from __future__ import annotations

import re
import traceback
from typing import Final

ERROR_MAX: Final = 1000
"""The most characters of an error that are stored."""
# Matches a URL's user and password, and the values of its query. Libraries quote URLs in their
# errors, and a stored error reaches all readers of its key, and the backups.
_SECRET_OF_URL: Final = re.compile(r"""(?<=://)[^\s/]+(?=@)|(?P<name>[?&][\w.-]+=)[^\s&'"]+""")


def error_text(failure: BaseException) -> str:
    """Return an exception's type and message; for an ExceptionGroup, also those of its members.

    In URLs, the user, the password and the query's values are replaced by `***`.
    """
    return without_secrets(_summary(failure))[:ERROR_MAX]


def without_secrets(text: str) -> str:
    """Replace the user, the password and the query's values of each URL in a text by `***`."""
    return _SECRET_OF_URL.sub(r"\g<name>***", text)


def _summary(failure: BaseException) -> str:
    text = "".join(traceback.format_exception_only(failure)).strip()
    if isinstance(failure, BaseExceptionGroup):
        return f"{text}: {'; '.join(map(_summary, failure.exceptions))}"
    return text
