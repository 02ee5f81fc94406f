"""Finds a command, runs it, and turns its outcome into texts and an exit status."""

import signal
from collections.abc import Mapping, Sequence
from functools import partial

from pykvctl.commands import API_VERSION, ROOT
from pykvctl.errors import (
    CommandError,
    ExitCode,
    FlagError,
    ReportedError,
    RequestError,
    UnknownCommandError,
)
from pykvctl.options.command import Command, Group, Line, find
from pykvctl.options.parser import similar_flags
from pykvctl.session import Session
from pykvctl.terminal.hints import hint_flags
from pykvctl.terminal.streams import Streams, encode

#: The hidden first word by which shells ask for completions.
COMPLETE = "__complete"
NOT_UTF8 = (
    "rpc error: code = Internal desc = grpc: error while marshaling: "
    "string field contains invalid UTF-8"
)


def run(words: Sequence[str], streams: Streams, environ: Mapping[str, str]) -> int:
    """Run one command line and return its exit status.

    Raises BrokenPipeError if the output has no reader, and nothing else that a user can cause.
    """
    try:
        return _dispatch(words, streams, environ)
    except BrokenPipeError:
        raise
    except ModuleNotFoundError as error:
        streams.error_line(f"Error: {needs_package(error)}")
        return ExitCode.ERROR
    except OSError as error:
        streams.error_line(f"Error: {(error.strerror or str(error)).lower()}")
        return ExitCode.ERROR


def _dispatch(words: Sequence[str], streams: Streams, environ: Mapping[str, str]) -> int:
    if words and words[0] == COMPLETE:
        return _complete(words[1:], streams, environ)
    if list(words) in (["--version"], ["-v"]):
        words = ["version"]
    try:
        path, node, rest = find(ROOT, list(words))
    except UnknownCommandError as error:
        streams.error_line(f"Error: {error}")
        streams.error_line(f"Run '{ROOT.name} --help' for usage.")
        return ExitCode.ERROR
    try:
        line = node.read(rest)
    except CommandError as error:
        streams.error_line(f"Error: {error}")
        return error.exit_code
    except FlagError as error:
        streams.error_line(f"Error: {error}{similar_flags(node.flag_set(), str(error))}")
        streams.error_line(f"Run '{' '.join([ROOT.name, *path])} --help' for usage.")
        hint_flags(streams, rest)
        return ExitCode.ERROR
    if line.help or isinstance(node, Group):
        show_usage(streams, environ, path, node)
        return ExitCode.SUCCESS
    return _run_command(node, line, Session(streams, environ, line.global_values))


def _complete(words: Sequence[str], streams: Streams, environ: Mapping[str, str]) -> int:
    """Answer a shell's completion request."""
    from pykvctl.connection.members import member_names  # noqa: PLC0415
    from pykvctl.options.completing import candidates  # noqa: PLC0415  # for shells only

    for text, summary in candidates(ROOT, words, partial(member_names, environ)):
        streams.line(f"{text}\t{summary}")
    return ExitCode.SUCCESS


def _run_command(command: Command, line: Line, session: Session) -> int:
    session.dash = line.dash
    try:
        return _run_and_explain(command, line, session)
    except UnicodeEncodeError:
        # A name that is not valid UTF-8; keys and values may have any bytes.
        session.streams.error_line(f"Error: {NOT_UTF8}")
        return ExitCode.ERROR
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        session.close()


def _run_and_explain(command: Command, line: Line, session: Session) -> int:
    """Run the command; after the error of a call without an answer print the reason."""
    try:
        command.run(session, line)
    except CommandError as error:
        session.streams.error_line(f"Error: {error}")
        status = error.exit_code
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
    return status


def needs_package(error: ModuleNotFoundError) -> str:
    """The error text for a command that needs a module which `pykvd-client` lacks."""
    if not (error.name or "").startswith("pykvd"):
        return f"{error}: install pykvd-client with its extra `pykvctl`"
    return f"this command needs the whole package, pykvd, in place of pykvd-client: {error}"


def show_usage(
    streams: Streams, environ: Mapping[str, str], path: list[str], node: Command | Group
) -> None:
    """Write the usage text of a command to standard output, coloured on a terminal."""
    from pykvctl.options.usage import usage_text  # noqa: PLC0415

    text = usage_text(ROOT, path, node, API_VERSION)
    if streams.stdout.isatty():
        from pykvctl.terminal.fancy import print_usage  # noqa: PLC0415

        print_usage(streams, environ, text)
    else:
        streams.write(encode(text))
