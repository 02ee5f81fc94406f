"""Finds a command, runs it, and turns its outcome into texts and an exit status."""

import re
import signal
from collections.abc import Mapping, Sequence
from errno import ENOSPC
from functools import partial

from pykvctl.commands import API_VERSION, ROOT
from pykvctl.errors import (
    BadArgumentsError,
    CommandError,
    ExitCode,
    ReportedError,
    RequestError,
    needs_package,
)
from pykvctl.options.command import Group
from pykvctl.options.global_flags import COMPLETION_VARIABLE, given_globally
from pykvctl.session import Session
from pykvctl.terminal.streams import Streams, encode
from pykvd.common.flags.commands import FlagError, Line
from pykvd.common.gotext.quoting import quote
from pykvd.common.terminals import is_fancy

NOT_UTF8 = (
    "rpc error: code = Internal desc = grpc: error while marshaling: "
    "string field contains invalid UTF-8"
)
#: Commands that cannot work in a namespace, a prefix that is added to all keys. They refuse a --url
#: or PYKVD_URL that has one.
_WITH_WHOLE_KEYS = (
    "auth app",
    "backup restore",
    "check",
    "make-mirror",
    "migrate-from",
    "quota delete",
    "quota set",
    "role grant-permission",
    "role revoke-permission",
    "snapshot get",
    "ui",
)
#: Commands that name their servers or files themselves, and so ignore PYKVD_URL.
_WITH_OWN_STORE = ("backup", "hosts", "snapshot get")


def run(words: Sequence[str], streams: Streams, environ: Mapping[str, str]) -> int:
    """Run one command line and return its exit status.

    Raises BrokenPipeError if the output has no reader, and nothing else that a user can cause.
    """
    try:
        return _dispatch(words, streams, environ)
    except BrokenPipeError:
        raise
    except ImportError as error:
        streams.error_line(f"Error: {needs_package(error)}")
        return ExitCode.ERROR
    except MemoryError:
        streams.error_line("Error: out of memory")
        return ExitCode.ERROR
    except OSError as error:
        streams.error_line(f"Error: {(error.strerror or str(error)).lower()}")
        return ExitCode.ERROR


def _dispatch(words: Sequence[str], streams: Streams, environ: Mapping[str, str]) -> int:
    if COMPLETION_VARIABLE in environ:
        return _complete(streams, environ)
    if list(words) in (["--version"], ["-v"]):
        words = ["version"]
    try:
        line = ROOT.read(list(words))
        # Report a command group's leftover argument as an unknown command. This happens only if the
        # subcommand is an empty word or follows `--`.
        if isinstance(line.command, Group) and line.args:
            raise line.command.unknown_command(line, line.args[0])
    except CommandError as error:
        streams.error_line(f"Error: {_without_login(error)}")
        return error.exit_code
    except FlagError as error:
        path = error.ctx.command_path if error.ctx else ROOT.name
        similar = f"\n\nDid you mean this?\n\t--{error.similar}\n" if error.similar else ""
        streams.error_line(f"Error: {_without_login(error)}{similar}")
        streams.error_line(f"Run '{path} --help' for usage.")
        _hint_after_failure(streams)
        return ExitCode.ERROR
    if line.params["help"] or isinstance(line.command, Group):
        show_usage(streams, environ, line)
        return ExitCode.SUCCESS
    return _run_command(line, Session(streams, environ, given_globally(line)))


def _without_login(error: Exception) -> str:
    """Return an error's text, with the user and password of any URL in it replaced by `***`."""
    return re.sub(r"://.*@", "://***@", str(error))


def _complete(streams: Streams, environ: Mapping[str, str]) -> int:
    """Answer a shell's completion request."""
    # Imported late, because only shells need these.
    from pykvctl.connection.members import member_names  # noqa: PLC0415
    from pykvctl.options.completing import candidates  # noqa: PLC0415
    from pykvctl.options.shells import answer, shell_named  # noqa: PLC0415

    shell = shell_named(environ[COMPLETION_VARIABLE].removesuffix("_complete"))
    if shell is None:
        streams.error_line("Error: `pykvctl completion SHELL` prints the script for a shell")
        return ExitCode.ERROR
    for line in answer(shell, partial(candidates, ROOT, members=partial(member_names, environ))):
        streams.line(line)
    return ExitCode.SUCCESS


def _run_command(line: Line, session: Session) -> int:
    line.obj = session
    session.dash = line.dash
    try:
        return _run_and_explain(line, session)
    except UnicodeEncodeError:
        # Some name in the request is not valid UTF-8; only keys and values may have any bytes.
        session.streams.error_line(f"Error: {NOT_UTF8}")
        return ExitCode.ERROR
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        session.close()


def _run_and_explain(line: Line, session: Session) -> int:
    """Run a command and print its error; if a call got no response, also print the reason."""
    try:
        _limit_url(line, session)
        line.command.invoke(line)
    except CommandError as error:
        session.streams.error_line(f"Error: {error}")
        _advise(session, error, error.hint)
        status = error.exit_code
    except BrokenPipeError:
        raise
    except (OSError, MemoryError) as error:
        from pykvd.common.files.oserrors import opening  # noqa: PLC0415  # for failures only

        text = opening(error) if isinstance(error, OSError) else "out of memory"
        session.streams.error_line(f"Error: {text}")
        # A "disk full" error without a file name comes from standard output. The user has chosen
        # where that goes, so it needs no advice.
        if not (isinstance(error, OSError) and error.errno == ENOSPC and not error.filename):
            _advise(session, error)
        return ExitCode.ERROR
    except RequestError as error:
        session.streams.error_line(f"Error: {error}")
        status = ExitCode.ERROR
    except ReportedError as error:
        status = error.exit_code
    else:
        return ExitCode.SUCCESS
    session.hint_at_connection()
    session.name_full_prefixes()
    found = session.why_unanswered()
    if found:
        session.streams.error_line(found.text)
    _hint_after_failure(session.streams)
    return status


def _limit_url(line: Line, session: Session) -> None:
    """Make a command ignore PYKVD_URL, or refuse a URL's namespace, if it cannot honour them.

    The commands in `_WITH_OWN_STORE` ignore PYKVD_URL. Those in `_WITH_WHOLE_KEYS` refuse a URL
    that has a namespace, a prefix for all keys.
    """
    words = line.command_path.split()[1:]
    names = {" ".join(words), *words[:1]}
    session.follows_url_variable = names.isdisjoint(_WITH_OWN_STORE)
    if names.intersection(_WITH_WHOLE_KEYS) and session.namespace:
        raise BadArgumentsError(
            f"{' '.join(words)} takes whole keys, and cannot work in the namespace "
            f"{quote(session.namespace)}: give a --url without it"
        )


def _hint_after_failure(streams: Streams) -> None:
    from pykvctl.terminal.failure_hints import hint_after_failure  # noqa: PLC0415  # slow to import

    hint_after_failure(streams)


def _advise(session: Session, error: Exception, hint: str = "") -> None:
    """After an error, print `hint`, or else advice on missing file permissions or resources."""
    from pykvd.common.files.shortages import advice_for  # noqa: PLC0415  # for failures only

    if text := hint or advice_for(error, is_server=False):
        session.streams.error_line(f"hint: {text}")


def show_usage(
    streams: Streams, environ: Mapping[str, str], line: Line, *, complete: bool = False
) -> None:
    """Write a command's help to standard output; a terminal gets a short form unless `complete`."""
    # Import late, because running a command does not need the help modules.
    from pykvctl.options.screens import help_screen  # noqa: PLC0415
    from pykvctl.options.usage import usage_text  # noqa: PLC0415

    if is_fancy(streams.stdout, environ):
        streams.write(encode(help_screen(line, environ, complete=complete)))
    else:
        streams.write(encode(usage_text(line, API_VERSION)))
