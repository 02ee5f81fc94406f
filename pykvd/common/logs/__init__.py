"""Structured log lines in the format of etcd's, based on the standard `logging` module.

Modules take a `Logger` by `get_logger` and give each message fields. Nothing is set up at import:
a program that embeds pykvd sees ordinary records of loggers named `pykvd...` whose message reads
`text key=value ...`, and gets handlers only by `open_log`.

Call a module's logger `_log`, and pass values as fields, not as formatted text.
"""

from __future__ import annotations

import json
import logging
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Self, TextIO

from pykvd.common.files.directories import path_meant

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path
    from types import TracebackType

    from pykvd.common.logs.rotation import RotationConfig

ROOT = "pykvd"
# Without a handler Python prints a library's warnings to stderr if a program has no log.
logging.getLogger(ROOT).addHandler(logging.NullHandler())

#: The log levels by their names in Go's zap library; its three highest are all CRITICAL here.
LEVELS: Mapping[str, int] = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "dpanic": logging.CRITICAL,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
FORMATS = ("json", "console")
#: The log outputs that are standard streams, not files.
STREAMS = frozenset({"default", "stderr", "stdout", "systemd/journal"})

_NAMES = {
    logging.DEBUG: "debug",
    logging.INFO: "info",
    logging.WARNING: "warn",
    logging.ERROR: "error",
    logging.CRITICAL: "fatal",
}


class Event:
    """A log message with its structured fields, stored as the `msg` of a `LogRecord`."""

    __slots__ = ("fields", "text")

    def __init__(self, text: str, fields: Mapping[str, object]):
        self.text = text
        self.fields = fields

    def __str__(self) -> str:
        fields = (f"{key}={value}" for key, value in self.fields.items())
        return printable(" ".join((self.text, *fields)))


class Logger:
    """Writes messages with fields; costs one comparison when its level is off.

    A field `cluster_id` is written as `cluster-id`. Values may have any type: bytes are written as
    text, types that JSON lacks as their `str()`. Modules call their logger `_log`, because linters
    treat names that begin with `log` as loggers of the standard library.
    """

    __slots__ = ("_logger",)

    def __init__(self, logger: logging.Logger):
        self._logger = logger

    def enabled(self, level: int) -> bool:
        """Whether a level of `logging` is enabled; check it before computing costly fields."""
        return self._logger.isEnabledFor(level)

    def debug(self, text: str, /, **fields: object) -> None:
        """Log details for developers."""
        if self._logger.isEnabledFor(logging.DEBUG):
            self._logger.debug(Event(text, fields), stacklevel=2)

    def info(self, text: str, /, **fields: object) -> None:
        """Log an event that operators may want to look up later."""
        if self._logger.isEnabledFor(logging.INFO):
            self._logger.info(Event(text, fields), stacklevel=2)

    def warn(self, text: str, /, **fields: object) -> None:
        """Log a problem that may need an operator."""
        if self._logger.isEnabledFor(logging.WARNING):
            self._logger.warning(Event(text, fields), stacklevel=2)

    def error(self, text: str, /, **fields: object) -> None:
        """Log a failure after which the server continues; in an except block pass `error=error`."""
        if self._logger.isEnabledFor(logging.ERROR):
            self._logger.error(Event(text, fields), stacklevel=2)

    def exception(self, text: str, /, **fields: object) -> None:
        """Log an unexpected failure with the traceback of the current exception."""
        event = Event(text, fields)
        self._logger.error(event, stacklevel=2, exc_info=True)  # noqa: LOG014

    def fatal(self, text: str, /, **fields: object) -> None:
        """Log the reason why the process ends; the caller has to end it."""
        self._logger.critical(Event(text, fields), stacklevel=2)


def get_logger(name: str = "") -> Logger:
    """The logger called `name` below `pykvd`, such as `raft` or `api.v3.kv`."""
    return Logger(logging.getLogger(f"{ROOT}.{name}" if name else ROOT))


class JsonFormatter(logging.Formatter):
    """One JSON object a line: level, ts, logger, caller, msg, then the fields."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as one line of JSON."""
        head = {"level": _level(record), "ts": _timestamp(record.created)}
        if name := _logger_name(record):
            head["logger"] = name
        head |= {"caller": _caller(record), "msg": text_of(record)}
        # A field must not replace the line's own attributes.
        fields = {(f"field.{k}" if k in head else k): v for k, v in fields_of(self, record).items()}
        return to_json(head | fields)


class ConsoleFormatter(logging.Formatter):
    """Formats log lines for people: tab-separated parts, then the fields as a JSON object."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record as a line for people, followed by its traceback."""
        fields = dict(fields_of(self, record))
        trace = fields.pop("stacktrace", None)
        parts = [_timestamp(record.created), _level(record), _logger_name(record), _caller(record)]
        parts += [text_of(record), to_json(fields) if fields else ""]
        line = "\t".join(map(printable, filter(None, parts)))
        return "\n".join((line, *map(printable, str(trace).split("\n")))) if trace else line


class Log:
    """The handlers that `open_log` added; `close` removes them."""

    def __init__(self, handlers: Sequence[logging.Handler], level: int):
        root = logging.getLogger(ROOT)
        self._handlers = handlers
        self._before = (root.level, root.propagate)
        for handler in handlers:
            root.addHandler(handler)
        root.setLevel(level)
        root.propagate = False

    def reopen(self) -> None:
        """Reopen the files by name after a rotation (SIGHUP).

        After a rename lines go to the new file even without this.
        """
        for handler in self._handlers:
            if hasattr(handler, "reopen"):
                handler.reopen()

    def close(self) -> None:
        """Flush and remove the handlers."""
        root = logging.getLogger(ROOT)
        for handler in self._handlers:
            root.removeHandler(handler)
            handler.close()
        self._handlers = ()
        root.level, root.propagate = self._before

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


def open_log(
    level: str = "info",
    line_format: str = "json",
    outputs: Sequence[str | Path] = ("default",),
    rotation: RotationConfig | None = None,
    *,
    background: bool = False,
) -> Log:
    """Write pykvd's records to `outputs`: `default`, `stderr`, `stdout` or paths of files.

    With `rotation` the files rotate themselves. With `background` threads write, and an output that
    stalls loses lines instead of stopping the program; forks of the process then log nothing.
    Raises KeyError for an unknown level, OSError for a file that cannot be opened.
    """
    formatter = JsonFormatter() if line_format == "json" else ConsoleFormatter()
    handlers: list[logging.Handler] = []
    try:
        for output in dict.fromkeys(outputs):
            place = path_meant(output) if str(output).startswith("~") else output
            handlers.append(open_handler(place, rotation, background=background))
    except OSError:
        for handler in handlers:
            handler.close()
        raise
    for handler in handlers:
        handler.setFormatter(formatter)
    return Log(handlers, LEVELS[level])


class _StreamHandler(logging.StreamHandler[TextIO]):
    """A standard stream; ignores errors after its reader has closed it."""

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 - inherited
        if not isinstance(sys.exc_info()[1], BrokenPipeError):
            super().handleError(record)


def open_handler(
    output: str | Path, rotation: RotationConfig | None, *, background: bool
) -> logging.Handler:
    """A handler without a formatter, for one of the outputs of `open_log`."""
    # `background` imports this module, so it is imported here to avoid a cycle.
    from pykvd.common.logs.background import BackgroundHandler, LogStream  # noqa: PLC0415

    if output in STREAMS:
        # "systemd/journal" also means stderr, which systemd connects to the journal.
        stream = sys.stdout if output == "stdout" else sys.stderr
        if background:
            # A stream that is closed or in memory has no descriptor; write to it directly then.
            with suppress(AttributeError, ValueError):
                return BackgroundHandler(LogStream(stream.fileno()))
        return _StreamHandler(stream)
    # The file handlers are imported only when needed, because few servers log to files.
    from pykvd.common.logs.file import FileHandler, LogFile  # noqa: PLC0415

    handler = BackgroundHandler if background else FileHandler
    if rotation:
        from pykvd.common.logs.rotation import RotatingFile  # noqa: PLC0415

        return handler(RotatingFile(output, rotation))
    return handler(LogFile(output))


def printable(text: str) -> str:
    """JSON-escape line breaks, control codes and direction marks, since clients choose names."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else json.dumps(each)[1:-1] for each in text)


def _level(record: logging.LogRecord) -> str:
    return _NAMES.get(record.levelno) or record.levelname.lower()


def _timestamp(created: float) -> str:
    """Format a log time in UTC with microseconds: `2026-01-31T23:59:59.000001Z`."""
    seconds, micros = divmod(round(created * 1_000_000), 1_000_000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{micros:06d}Z"


def _logger_name(record: logging.LogRecord) -> str:
    return "" if record.name == ROOT else record.name.removeprefix(ROOT + ".")


def _caller(record: logging.LogRecord) -> str:
    """Return the place that logged a record, as `package/file.py:line`."""
    return f"{'/'.join(record.pathname.split('/')[-2:])}:{record.lineno}"


def text_of(record: logging.LogRecord) -> str:
    """The message of a record, without its fields."""
    return record.msg.text if isinstance(record.msg, Event) else record.getMessage()


def fields_of(formatter: logging.Formatter, record: logging.LogRecord) -> dict[str, object]:
    """The fields of a record as the log names them, including those of its exception."""
    fields: dict[str, object] = {}
    if isinstance(record.msg, Event):
        fields = {key.replace("_", "-"): value for key, value in record.msg.fields.items()}
    if record.exc_info and record.exc_info[1]:
        fields.setdefault("error", record.exc_info[1])
        fields["stacktrace"] = formatter.formatException(record.exc_info)
    return fields


def to_json(value: object) -> str:
    """One printable line of JSON, for a value of any type."""
    return printable(json.dumps(value, default=_plain, ensure_ascii=False, separators=(",", ":")))


def _plain(value: object) -> object:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).decode(errors="backslashreplace")
    if isinstance(value, set | frozenset):
        return sorted(map(str, value))
    return str(value)
