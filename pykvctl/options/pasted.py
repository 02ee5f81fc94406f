"""Refuses flags whose dashes a web page or an editor has replaced with typographic ones.

They would count as arguments: as the end of a range, one makes `del` delete all later keys.
"""

import re
import unicodedata
from collections.abc import Mapping

from pykvctl.errors import BadArgumentsError
from pykvctl.options.global_flags import FORMATS, GLOBAL_OPTIONS
from pykvd.common.flags.commands import Line
from pykvd.common.flags.values import Option

#: Soft hyphen, minus signs, hyphen bullet, lines and the Japanese long vowel: no dashes to Unicode.
_LIKE_DASHES = "\xad\u02d7\u2212\u2796\u2043\u2500\u2501\u30fc\uff70"
#: What may follow a short flag at once: a format or an address. Other text is a word of prose.
_ATTACHED = "|".join((*FORMATS, r"\S*[.:/]\w\S*", ""))


def refuse_pasted_flags(line: Line) -> None:
    """Raise BadArgumentsError if an argument before `--` is a flag behind a typographic dash."""
    # The lines of `txn` and `watch -i` lack the global flags, but may be pasted with them.
    flags = {name: option for option in GLOBAL_OPTIONS for name in option.opts} | line.flags
    for word in line.args[: line.dash]:
        name = word.partition("=")[0].strip()
        if not name.isascii() and _is_dash(name[0]) and (meant := _meant(name, flags)):
            raise BadArgumentsError(
                f"{name} has a typographic dash: type {meant}, or put -- before it if it is no flag"
            )


def _is_dash(letter: str) -> bool:
    return letter in _LIKE_DASHES or unicodedata.category(letter) == "Pd"


def _meant(name: str, flags: Mapping[str, Option]) -> str:
    """The word with plain dashes if that is a long flag or short ones, else empty."""
    body = "".join("-" if _is_dash(letter) else letter for letter in name).lstrip("-")
    if f"--{body}" in flags:
        return f"--{body}"
    for end, letter in enumerate(body, 1):
        option = flags.get(f"-{letter}")
        if option is None:
            return ""
        if not option.type.switch:
            return f"-{body}" if re.fullmatch(_ATTACHED, body[end:]) else ""
    return body and f"-{body}"
