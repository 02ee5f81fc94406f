"""Spells the durations in stored settings so that releases before 0.9.0 can start with them.

Those read days and weeks only as whole numbers at the start of `backup_keep`. A text that they read
stays as it is, because they would take another spelling for a change of the settings.
"""

import re

from pykvd.common.gotext.durations import format_as_typed, parse_duration
from pykvd.daemon.protocol import Settings

#: The options whose text contains a duration, each with a regular expression. Its group matches the
#: part in which releases before 0.9.0 accept only Go's units, and so no days or weeks.
_PARTS = {
    "auto_compaction_retention": r"(.*)",
    "backup_keep": r"(?:[0-9]{1,6}[dw])*([^,]*)",
    "auth_token": r".*,ttl=([^,]*)",
}


def for_older_releases(settings: Settings) -> Settings:
    """Rewrite durations in days and weeks as hours, where releases before 0.9.0 refuse them."""
    return {
        name: _in_hours(value, _PARTS[name]) if name in _PARTS else value
        for name, value in settings.items()
    }


def _in_hours(text: str, pattern: str) -> str:
    found = re.match(pattern, text)
    if not (found and re.search("[dw]", found[1])):
        return text
    try:
        hours = format_as_typed(parse_duration(found[1]))
    except ValueError:
        # Keep an invalid duration: the server refuses it, and says why.
        return text
    return text[: found.start(1)] + hours + text[found.end(1) :]
