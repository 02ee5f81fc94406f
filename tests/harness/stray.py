"""What no server may write: text that is no log line, and the lines of unexpected errors.

Findings are collected, so that a test's clean-up goes on; tests/conftest.py fails the test.
"""

import json
import logging
import re

from pykvd.common.logs import Event
from pykvd.common.logs.unhandled import UNHANDLED

_CONSOLE_LINE = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z\t(debug|info|warn|error|fatal)\t")
_GRPCIO_POLLER = "PollerCompletionQueue._handle_events"

found: list[str] = []


def check_output(text: str) -> None:
    """Note the stray lines in the output of one process."""
    # Wrong flags are refused in plain text, before the log is open.
    if _is_log_line(text.partition("\n")[0]) or "Traceback" in text:
        # A kill may have cut the last line short.
        found.extend(line for line in text.split("\n")[:-1] if _is_stray(line))


def _is_stray(line: str) -> bool:
    return not _is_log_line(line) or UNHANDLED in line or '"stacktrace":' in line


def _is_log_line(line: str) -> bool:
    try:
        return {"level", "ts", "msg"} <= json.loads(line).keys()
    except (ValueError, AttributeError):
        return bool(_CONSOLE_LINE.match(line))


def watch_this_process() -> None:
    """Also note errors in the loops of embedded servers, and in callbacks on a test's own loop."""
    logging.getLogger("pykvd.loop").addFilter(_note)
    logging.getLogger("asyncio").addFilter(_note)


def _note(record: logging.LogRecord) -> bool:
    text = str(record.msg)
    # grpcio's client reports a late event of an earlier test's closed loop on whichever loop runs.
    is_ours = text.startswith("Exception in callback") and _GRPCIO_POLLER not in text
    if isinstance(record.msg, Event) or is_ours:
        found.append(logging.Formatter().format(record))
    return True
