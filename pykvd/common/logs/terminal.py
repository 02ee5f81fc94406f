"""The log for a person who has started a server: problems and progress, in readable lines."""

from __future__ import annotations

import logging
import os
import sys
import time

from pykvd.common.logs import ROOT, Log, fields_of, open_handler, printable, text_of, to_json
from pykvd.common.terminals import CYAN, DIM, RED, YELLOW, styled, wrapped

#: Info lines that begin with these texts are shown on a terminal, because they say why the member
#: is not serving.
PROGRESS = (
    "reading the store",
    "defragmenting before the start",
    "waiting for",
    "receiving a snapshot",
    "catching up",
    "caught up",
    "discovery cluster full",
    "proxy: listening",
    "received signal",
)

_screen = logging.getLogger(f"{ROOT}.screen")


def is_started_by_person() -> bool:
    """Whether standard input and standard error are terminals."""
    return all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr))


def open_terminal_log(*, is_brief: bool = True) -> Log:
    """Write pykvd's records to standard error; if `is_brief`, only problems and `PROGRESS`."""
    handler = open_handler("stderr", None, background=True)
    handler.setFormatter(_TerminalFormatter())
    if is_brief:
        handler.addFilter(_is_worth_showing)
    return Log([handler], logging.INFO)


def is_terminal_log_open() -> bool:
    """Whether this process logs through `open_terminal_log`."""
    handlers = logging.getLogger(ROOT).handlers
    return any(isinstance(handler.formatter, _TerminalFormatter) for handler in handlers)


def show(text: str) -> None:
    """Write text as it is. Unlike `print`, this does not block while the terminal is paused."""
    _screen.info(text)


def _is_worth_showing(record: logging.LogRecord) -> bool:
    is_problem = record.levelno >= logging.WARNING
    return is_problem or record.name == _screen.name or text_of(record).startswith(PROGRESS)


class _TerminalFormatter(logging.Formatter):
    """Formats `14:05:09 warning: text: error key=value`, and the hint on a line of its own."""

    def format(self, record: logging.LogRecord) -> str:
        if record.name == _screen.name:
            return text_of(record)
        fields = fields_of(self, record)
        error = fields.pop("error", "")
        hint = fields.pop("hint", "")
        trace = fields.pop("stacktrace", "")
        clock = time.strftime("%H:%M:%S", time.localtime(record.created))
        line = f"{styled(clock, DIM, os.environ)} {_label(record)}"
        line += printable(f"{text_of(record)}: {error}" if error else text_of(record))
        pairs = [styled(f"{key}={_value(value)}", DIM, os.environ) for key, value in fields.items()]
        lines = [wrapped(line, pairs), *map(printable, str(trace).splitlines())]
        if hint:
            lines.append(wrapped(f"{styled('hint:', CYAN, os.environ)} {printable(str(hint))}"))
        return "\n".join(lines)


def _label(record: logging.LogRecord) -> str:
    if record.levelno >= logging.ERROR:
        return styled("error:", RED, os.environ) + " "
    if record.levelno >= logging.WARNING:
        return styled("warning:", YELLOW, os.environ) + " "
    return ""


def _value(value: object) -> str:
    """A value as in JSON, but a single word without its quotes."""
    text = to_json(value)
    is_word = text.startswith('"') and text != '""' and " " not in text and "\\" not in text
    return text[1:-1] if is_word else text
