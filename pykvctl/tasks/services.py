"""What the commands share that serve until a signal, such as `follow` and `register`."""

import logging
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from pykvctl.connection.client import NANOSECOND, Client, seconds
from pykvctl.errors import BadArgumentsError, CommandError, ExitCode
from pykvctl.session import Session
from pykvctl.terminal.interrupts import signals_named
from pykvd.common.gotext.quoting import quote, visible

#: The signals that ask a service to end.
ENDING = signals_named("SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT")
#: Seconds between two looks of an idle service at its signals and its work.
IDLE_POLL_S = 0.1


def split(session: Session, args: list[str], count: int, usage: str) -> tuple[list[str], list[str]]:
    """Return the `count` arguments before `--`, and the command after it; empty without `--`.

    Raises BadArgumentsError, also for a command that cannot be executed: a schedule would show
    that only at its first run.
    """
    own = args[: session.dash]
    program = args[count:]
    if len(own) != count or (session.dash is not None and not program):
        raise wrong_usage(usage)
    if program and not shutil.which(program[0]):
        raise BadArgumentsError(f"cannot execute {quote(program[0])}: no such executable file")
    return own, program


def wrong_usage(usage: str) -> BadArgumentsError:
    """Return the error for arguments that do not fit the synopsis `usage`."""
    return BadArgumentsError(f"usage: pykvctl {usage}")


@contextmanager
def connected(session: Session) -> Iterator[Client]:
    """Yield the session's client for the library's recipes, and show what those log.

    Each call of a recipe gets --command-timeout. A failed login has the status 1, like any other
    denial or outage at a service's start.
    """
    try:
        client = session.client
    except CommandError as error:
        if error.exit_code == ExitCode.BAD_CONNECTION:
            error.exit_code = ExitCode.ERROR
        raise
    client.engine.timeout = seconds(session.full_timeout_s) or NANOSECOND
    logger = logging.getLogger("pykvd")
    handler = _ToStandardError(session)
    level = logger.level
    logger.setLevel(logging.INFO)
    logger.addHandler(handler)
    try:
        yield client
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)


class _ToStandardError(logging.Handler):
    """Writes each record of the library's log as one line, without a traceback."""

    def __init__(self, session: Session) -> None:
        super().__init__()
        self._session = session

    def emit(self, record: logging.LogRecord) -> None:
        """Write the record's message, and the text of its exception."""
        cause = f" ({record.exc_info[1]})" if record.exc_info else ""
        text = visible(record.getMessage() + cause)
        # A log without a reader must not end the thread that keeps a key or a mirror.
        with suppress(BrokenPipeError):
            if record.levelno >= logging.WARNING:
                self._session.warn(text)
            else:
                self._session.streams.error_line(text)
