"""The help text."""

from __future__ import annotations

import textwrap
from typing import TYPE_CHECKING

from pykvd.config.catalog import GROUPS
from pykvd.config.support import NO_EFFECT, REFUSED

if TYPE_CHECKING:
    from collections.abc import Iterator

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

Examples:
  pykvd --data-dir /var/lib/pykvd
  pykvd --name n1 --listen-client-urls http://0.0.0.0:2379 \\
        --advertise-client-urls http://n1.example:2379

Flags take one or two dashes. Each flag also has an environment variable: --data-dir is
ETCD_DATA_DIR. Durations are written 300ms, 1h30m, 7d. The value shown is the default.
"""


def usage() -> str:
    """The output of `--help`: examples, then every flag by subject with its default."""
    parts = [_HEAD]
    for title, options in GROUPS.items():
        parts.append(f"\n{title}:\n" + "".join(_lines(options)))
    return "".join(parts)


def _lines(options: tuple[Option, ...]) -> Iterator[str]:
    for option in options:
        shown = option.kind.show(option.default)
        default = shown if shown or option.kind.file_type == "bool" else "''"
        yield f"  --{option.flag} {default}\n"
        text = option.help
        if option.flag in REFUSED:
            text += " Refused: not supported yet."
        elif option.flag in NO_EFFECT:
            text += " No effect yet."
        yield (
            textwrap.fill(text, _WIDTH, initial_indent="      ", subsequent_indent="      ") + "\n"
        )
