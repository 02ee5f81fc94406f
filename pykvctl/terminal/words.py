"""Words of a line typed into `txn` or `watch -i`.

Blanks separate words; `'single quotes'` keep everything, `"double quotes"` know Go's escapes.
"""

import re
import sys

from pykvctl.errors import CommandError, ExitCode
from pykvctl.terminal.streams import encode
from pykvd.common.gotext.quoting import unquote

_WORD = re.compile(
    r""" " (?P<double> (?: [^"\\] | \\. )* ) "
       | ' (?P<single> [^']* ) '
       | (?P<plain> [^'"\s] \S* )
    """,
    re.VERBOSE | re.DOTALL,
)


def split_words(line: str) -> list[str]:
    """The words of a line; CommandError for a bad escape or a quote that is not closed.

    They are decoded as arguments of the process are, so that commands get their bytes back with
    `os.fsencode` in any locale.
    """
    if _WORD.sub("", line).strip():
        raise CommandError(f"a quote is not closed: {line}", ExitCode.INVALID_INPUT)
    return [_argument(_value(match)) for match in _WORD.finditer(line)]


def _value(match: re.Match[str]) -> bytes:
    if match["double"] is None:
        return encode(match["single"] if match["single"] is not None else match["plain"])
    try:
        return unquote(encode(match["double"]))
    except ValueError as error:
        raise CommandError(str(error), ExitCode.INVALID_INPUT) from None


def _argument(word: bytes) -> str:
    # Unlike `os.fsdecode` on Windows, this raises nothing for bytes that are not UTF-8.
    return word.decode(sys.getfilesystemencoding(), "surrogateescape")
