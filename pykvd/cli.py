"""The command `pykvd`: reads the options, opens the log, runs the server."""

from __future__ import annotations

import gc
import os
import signal
import sys
import warnings
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NoReturn

import click

from pykvd.common.platforms import open_descriptor, server_refusal

# Refuse before the imports below, which fail on Windows.
if _refusal := server_refusal("pykvd's server"):
    sys.exit(_refusal)

from pykvd.common.files.oserrors import opening, reason
from pykvd.common.files.pinned_paths import Pins
from pykvd.common.flags.commands import HELP, Group, Line
from pykvd.common.hints import hint_field, hint_for
from pykvd.common.interpreter import GC_THRESHOLDS
from pykvd.common.logs import STREAMS, Log, get_logger, open_log
from pykvd.common.logs.terminal import is_started_by_person, open_terminal_log, show
from pykvd.common.optional import remedy
from pykvd.common.terminals import BOLD, RED, is_fancy, styled, wrapped
from pykvd.common.version import API_VERSION, VERSION, build
from pykvd.config import (
    Config,
    ConfigError,
    HelpRequested,
    ShadowedVariableError,
    UsageError,
)
from pykvd.config.catalog import GROUPS
from pykvd.config.commandline import CompleteHelpRequested, ServerCommand
from pykvd.config.config import configure, read_source
from pykvd.config.options import variable_of
from pykvd.config.paths import pinned_log_outputs, with_home_expanded

if TYPE_CHECKING:
    from collections.abc import Sequence
    from types import FrameType

#: If any of these logging flags is given, the log follows them, even on a terminal.
_LOG_FLAGS = frozenset(option.flag for option in GROUPS["Logging"])

_log = get_logger()


@click.command("", cls=ServerCommand)
def server(**given: object) -> int:
    """Run a server."""
    return _start(given)


@click.command(cls=ServerCommand)
def discovery(**given: object) -> int:
    """Run a server that also hands out tokens for --discovery."""
    return _start(given, discovery_service=True, enable_v2=False)


class _Program(Group):
    """The command `pykvd`, which runs the server unless its first word names a subcommand."""

    def find(self, line: Line, words: list[str]) -> tuple[click.Command, list[str]]:
        """Return the subcommand that the first word names, or else the server's command."""
        if words and words[0] in self.names():
            return self.load(words[0]), words[1:]
        if words and not words[0].startswith("-") and self.similar(words[0]):
            raise self.unknown_command(line, words[0])
        return server, words


_PROGRAM = _Program(
    "pykvd",
    params=[HELP],
    commands=[discovery],
    lazy={
        "gateway": "pykvd.proxy.commands:gateway",
        "grpc-proxy": "pykvd.proxy.commands:grpc_proxy",
    },
)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command with `argv`, by default the process's own; returns the exit code.

    For a wrong option it returns 1 and writes one line about it to stderr. etcd returns 2 for wrong
    syntax; here it is always 1.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _end)
    # Silence the library's warning about its slow fallback: `warn_of_fallbacks` logs the same.
    warnings.filterwarnings("ignore", category=RuntimeWarning, module="google_crc32c")
    return run(sys.argv[1:] if argv is None else argv)


def run(arguments: Sequence[str]) -> int:
    """Run a command line; returns the exit code."""
    try:
        return int(_PROGRAM.main(arguments, "pykvd", standalone_mode=False))
    except HelpRequested as request:
        # Imported late, because starting a server does not need the help texts.
        from pykvd.config.usage import help_screen, usage  # noqa: PLC0415

        complete = isinstance(request, CompleteHelpRequested)
        if sys.stdout and is_fancy(sys.stdout, os.environ):
            return _print(help_screen(os.environ, complete=complete))
        return _print(usage(complete=complete))
    except ConfigError as error:
        _report(error, is_readable=is_started_by_person())
    except click.ClickException as error:
        error.show()
        _print_hint(error.message)
    except ImportError as error:
        sys.stderr.write(f"{remedy(error) or error}\n")
    except click.Abort:
        return 128 + signal.SIGINT
    return 1


def _start(given: dict[str, object], **fixed: Any) -> int:
    if given.get("version"):
        return _print(version_text())
    variables = [flag for flag in _LOG_FLAGS if os.environ.get(variable_of(flag))]
    is_readable = is_started_by_person() and _LOG_FLAGS.isdisjoint([*given, *variables])
    try:
        with open_terminal_log() if is_readable else open_log(background=True):
            _warn_of_config_flag()
            source = read_source(given, os.environ)
            config = configure(Config, source, warns=False)
    except ConfigError as error:
        _report(error, is_readable=is_readable)
        return 1
    config = with_home_expanded(replace(config, **fixed) if fixed else config)
    return _serve(config, is_readable=is_readable and _LOG_FLAGS.isdisjoint(source.settings))


def _warn_of_config_flag() -> None:
    source = click.get_current_context().get_parameter_source("config")
    if source is click.ParameterSource.COMMANDLINE:
        text = "--config is ignored, as in etcd"
        _log.warn(text, **hint_field(text))


def _end(number: int, _: FrameType | None) -> NoReturn:
    """End the process for a signal that comes before the server handles signals.

    The first process of a container ignores signals without a handler (pid_namespaces(7)).
    """
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)


def _print(text: str) -> int:
    try:
        sys.stdout.write(text)
        sys.stdout.flush()
    except OSError as error:
        # Redirect stdout to /dev/null, or Python would write the rest of the buffer again at exit.
        os.dup2(open_descriptor(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.stderr.write(f"write /dev/stdout: {reason(error)}\n")
        return 1
    return 0


def _open_server_log(config: Config, pins: Pins) -> Log:
    rotation = None
    if config.enable_log_rotation:
        # Imported late, because few servers rotate their log.
        from pykvd.common.logs.rotation import RotationConfig  # noqa: PLC0415

        rotation = RotationConfig.parse(config.log_rotation_config_json)
    outputs = pinned_log_outputs(config, pins)
    return open_log(config.log_level, config.log_format, outputs, rotation, background=True)


def _serve(config: Config, *, is_readable: bool) -> int:
    pins = Pins()
    try:
        log = open_terminal_log() if is_readable else _open_server_log(config, pins)
    except OSError as error:
        sys.stderr.write(f"{opening(error)}\n")
        return 1
    to_files = not STREAMS.issuperset(config.log_outputs)
    if to_files:
        # Tools that rotate logs send SIGHUP, which would end the process. Ignore it until the event
        # loop installs its handler: until then the log file is opened anew for each line anyway.
        signal.signal(signal.SIGHUP, lambda *_: None)
    # Raise the garbage collector's thresholds before the imports, which make many permanent
    # objects.
    gc.set_threshold(*GC_THRESHOLDS)
    with log:
        if is_readable:
            name = styled(f"pykvd {VERSION}", BOLD, os.environ)
            show(f"{name} ({build()} build, etcd API {API_VERSION})")
        # Import only now: --help and errors should not wait for the server's modules.
        from pykvd.server import process  # noqa: PLC0415

        return process.run(config, on_hangup=log.reopen if to_files else None, pins=pins)


def _report(error: ConfigError, *, is_readable: bool) -> None:
    """Report an error: wrong syntax as plain text, others as a log line with etcd's level."""
    if isinstance(error, UsageError):
        suggestion = f"Did you mean --{error.similar}? " if error.similar else ""
        flag = "--help-all" if is_fancy(sys.stderr, os.environ) else "--help"
        sys.stderr.write(f"{error}\n{suggestion}`pykvd {flag}` lists all flags.\n")
        _print_hint(str(error))
        return
    if is_readable:
        sys.stderr.write(wrapped(f"{styled('error:', RED, os.environ)} {error}") + "\n")
        _print_hint(str(error))
        return
    with open_log():
        if isinstance(error, ShadowedVariableError):
            _log.fatal(error.event, **error.fields)
        else:
            _log.warn(error.event, **error.fields, **hint_field(str(error)))


def _print_hint(message: str) -> None:
    if hint := hint_for(message):
        sys.stderr.write(f"hint: {hint}\n")


def version_text() -> str:
    """Return the output of `--version`: four lines as in etcd, and the build.

    Under the name `etcd` that program's first line comes first, because scripts look for it.
    """
    # Imported late, because starting a server does not need it.
    import platform  # noqa: PLC0415

    system = platform.system().lower()
    machine = platform.machine()
    is_etcd = os.path.basename(sys.argv[0]) == "etcd"
    first = f"etcd Version: {API_VERSION}\n" if is_etcd else ""
    return (
        f"{first}pykvd Version: {VERSION}\n"
        f"etcd API Version: {API_VERSION}\n"
        f"Python Version: {platform.python_version()}\n"
        f"OS/Arch: {system}/{machine}\n"
        f"Build: {build()}\n"
    )
