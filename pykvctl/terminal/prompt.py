"""Reads lines and passwords from standard input."""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from pykvctl.errors import CommandError
from pykvctl.terminal.interrupts import interruptible
from pykvctl.terminal.platforms import wait_for_line, without_echo
from pykvctl.terminal.streams import Streams, encode
from pykvd.common.files.text import text_of

_NOT_UTF8 = "is not UTF-8: save it as UTF-8"


def user_text(data: bytes, source: object) -> str:
    """The text of a file that a person has saved; `source` names it in an error."""
    try:
        return text_of(data)
    except UnicodeDecodeError:
        raise CommandError(f"{source} {_NOT_UTF8}") from None


def input_text(line: bytes) -> str:
    """Decode one line of standard input; refuse UTF-16, which cannot be split at newline bytes."""
    if line.startswith((BOM_UTF16_BE, BOM_UTF16_LE)):
        raise CommandError(f"standard input {_NOT_UTF8}")
    return text_of(line)


def read_line(streams: Streams) -> str:
    """The next line of standard input with all its blanks."""
    return input_text(streams.stdin.readline()).rstrip("\r\n")


def can_ask(streams: Streams) -> bool:
    """Whether a person can be asked: all three standard streams must be terminals.

    Any redirection may be that of a script, which must not wait.
    """
    return all(each.isatty() for each in (streams.stdin, streams.stdout, streams.stderr))


def confirm(streams: Streams, question: str) -> None:
    """Ask on standard output; raises CommandError unless the answer is `yes`."""
    streams.write(encode(f"{question} Type yes: "))
    if read_line(streams).strip() != "yes":
        raise CommandError("nothing was changed")


def read_password(streams: Streams, prompt: str) -> str:
    """Ask on standard output and read a line, unseen if standard input is a terminal."""
    at_terminal = streams.stdin.isatty()
    # Turning the echo off drops earlier input, so print the prompt only afterwards.
    with _silenced(streams.stdin.fileno()) if at_terminal else nullcontext():
        streams.write(prompt.encode("utf-8", "surrogateescape"))
        try:
            if at_terminal:
                wait_for_line(streams.stdin)
            return read_line(streams)
        finally:
            streams.write(b"\n")


@contextmanager
def _silenced(terminal: int) -> Iterator[None]:
    """Turn off echo inside the block; Ctrl-C restores it before it ends the command."""
    with interruptible(), without_echo(terminal):
        yield
