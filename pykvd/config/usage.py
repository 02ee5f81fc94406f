"""The help texts: a list of the flags for a pipe, and a screen of common ones for a terminal."""

from __future__ import annotations

import textwrap
from typing import TYPE_CHECKING

from pykvd.common.flags.screen import HelpScreen, with_default
from pykvd.config.catalog import GROUPS
from pykvd.config.support import NO_EFFECT, REFUSED

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from pykvd.config.options import Option

_WIDTH = 88
_HEAD = """\
pykvd, a distributed key-value store that speaks the etcd v3 API.

Usage:
  pykvd [flags]                  run a server
  pykvd --config-file pykvd.yml  run a server with the options in a YAML file
  pykvd discovery [flags]        run a server that also hands out tokens for --discovery
  pykvd gateway start --help     forward TCP connections to a cluster
  pykvd grpc-proxy start --help  proxy a cluster's gRPC API
  pykvd --version                print the version
  pykvd --help-all               also list etcd's flags that have no effect here

Examples:
  pykvd --data-dir /var/lib/pykvd
  pykvd --name n1 --listen-client-urls http://0.0.0.0:2379 \\
        --advertise-client-urls http://n1.example:2379

Flags take one or two dashes. Each flag also has an environment variable: --data-dir is
ETCD_DATA_DIR. Durations are written 300ms, 1h30m, 7d. The value shown is the default.
"""
#: The flags that `pykvd --help` shows on a terminal, each with a name for its value and a
#: description that fits one line.
COMMON = {
    "data-dir": ("DIR", "Where the data is kept (<name>.etcd)"),
    "name": ("NAME", "This member's name in its cluster (default)"),
    "listen-client-urls": ("URLS", "For clients (http://localhost:2379)"),
    "advertise-client-urls": ("URLS", "What clients are told; give both flags"),
    "listen-peer-urls": ("URLS", "For other members (http://localhost:2380)"),
    "join": ("ADDRESSES", "Find a cluster through these members"),
    "bootstrap-expect": ("N", "Form a new cluster once N members are there"),
    "auto-compaction-retention": ("1h", "How much history to keep (all)"),
    "backup-to": ("PLACE", "Back up to a directory, or s3://bucket/path"),
    "cert-file": ("FILE", "TLS certificate for clients, with --key-file"),
    "config-file": ("FILE", "Read all options from a YAML file instead"),
    "log-level": ("info", "Write the full log, as JSON"),
}
_EXAMPLE = "pykvd --data-dir /var/lib/pykvd --auto-compaction-retention 1h"
_COMMANDS = (
    ("pykvd discovery", "Run a server that also hands out tokens for --discovery"),
    ("pykvd gateway start", "Forward TCP connections to a cluster"),
    ("pykvd grpc-proxy start", "Proxy a cluster's gRPC API"),
)


def usage(*, complete: bool) -> str:
    """The help for a pipe: examples, then the flags by subject with their defaults.

    Flags without an effect are left out, unless `complete`.
    """
    parts = [_HEAD]
    for title, options in GROUPS.items():
        listed = tuple(each for each in options if complete or each.flag not in NO_EFFECT)
        parts.append(f"\n{title}:\n" + "".join(_lines(listed)))
    return "".join(parts)


def help_screen(environ: Mapping[str, str], *, complete: bool) -> str:
    """The help on a terminal: the common flags, or if `complete` every flag by subject."""
    screen = HelpScreen(environ)
    screen.text("A distributed key-value store that speaks the etcd v3 API.")
    screen.usage("pykvd [flags]", _EXAMPLE)
    if not complete:
        rows = ((f"--{flag} {value}", text) for flag, (value, text) in COMMON.items())
        screen.table("Common flags (and their defaults)", rows)
        screen.text("`pykvd --help-all` lists all flags, and the commands for proxies.")
        return str(screen)
    screen.table("Other commands", _COMMANDS)
    for title, options in GROUPS.items():
        screen.table(title, map(_row, options))
    screen.text(
        "Flags take one or two dashes. Each flag also has an environment variable: --data-dir is "
        "ETCD_DATA_DIR. Durations are written 300ms, 1h30m, 7d."
    )
    return str(screen)


def _row(option: Option) -> tuple[str, str]:
    return f"--{option.flag}", with_default(_description(option), option.kind.show(option.default))


def _description(option: Option) -> str:
    if option.flag in REFUSED:
        return f"{option.help} Refused: not supported yet."
    return f"{option.help} No effect yet." if option.flag in NO_EFFECT else option.help


def _lines(options: tuple[Option, ...]) -> Iterator[str]:
    for option in options:
        shown = option.kind.show(option.default)
        default = shown if shown or option.kind.file_type == "bool" else "''"
        yield f"  --{option.flag} {default}\n"
        text = _description(option)
        yield (
            textwrap.fill(text, _WIDTH, initial_indent="      ", subsequent_indent="      ") + "\n"
        )
