"""Writes the reference pages of all flags and commands, and the summaries for `pykvctl --help`.

    python scripts/cli_docs.py

A test compares the pages with this output, so that they are always those of the programs.
"""

import io
import json
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import fields
from inspect import formatannotation
from itertools import chain
from pathlib import Path
from typing import Annotated, get_args, get_origin

from pykvctl.commands import ROOT
from pykvctl.dispatch import run
from pykvctl.options.catalog import CATALOG, TOPICS
from pykvctl.options.usage import leaves
from pykvctl.terminal.streams import Streams
from pykvd.common.flags.values import Option
from pykvd.config import Config
from pykvd.config import options as config_options
from pykvd.config.catalog import FLAGS, GROUPS, IGNORED_FLAGS
from pykvd.config.support import NO_EFFECT, REFUSED
from pykvd.proxy.commands import gateway, grpc_proxy

REFERENCE = Path(__file__).parent.parent / "docs" / "reference"
SUMMARIES = Path(__file__).parent.parent / "pykvctl" / "options" / "summaries.py"
GENERATED = "<!-- Written by `make generate`; do not edit. -->"
NOTES = dict.fromkeys(NO_EFFECT, " No effect.") | dict.fromkeys(REFUSED, " Refused.")
#: The type of each attribute of `Config`.
TYPES = {field.name: field.type for field in fields(Config)}
#: A flag that so many commands describe in the same words is described once.
SHARED_FROM = 3
#: A flag in the help of pykvctl: its names, the default of a switch or of another flag, its text.
HELP_ROW = re.compile(r"^ +((?:-\w, )?--[\w-]+)(?:\[=(\w+)\]|=(.*?))\t+(.*)$", re.MULTILINE)


def listing(names: str, default: str, text: str) -> str:
    """A flag as an item of a list, with its default unless that is empty, 0 or off."""
    default = default.strip('"[]')
    shown = "" if default in ("", "0", "0s", "false") else f" (`{default}`)"
    return f"- `{names}`{shown}: {prose(text)}"


def prose(text: str) -> str:
    """Help text that Markdown does not take for markup."""
    return re.sub(r"([<*])", r"\\\1", text).replace(r"\<", "&lt;")


def type_name(annotation: object) -> str:
    """The type that a field of `Config` holds, without the names of modules."""
    held = get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation
    return re.sub(r"\w+\.(?=\w)", "", formatannotation(held))


def server_option(option: config_options.Option) -> str:
    """An option of the server as an item of a list, with all its names."""
    field = option.flag.replace("-", "_")
    names = [f"--{option.flag}"]
    if option.flag != "version":
        names.append(config_options.variable_of(option.flag))
    if field in TYPES:
        names.append(f"{field}: {type_name(TYPES[field])}")
    text = option.help + NOTES.get(option.flag, "")
    return listing("`, `".join(names), option.kind.show(option.default), text)


def server_flags() -> Iterator[str]:
    """The paragraphs of flags.md."""
    yield "# Server options"
    yield (
        "These are the options of `pykvd` and `pykvd discovery`; the proxies' flags come last. "
        "Each is named as flag, as variable, and as argument of "
        "[`pykvd.Config`](configuration.md) with the type of its attribute. The default is in "
        "parentheses; without one it is empty, 0 or off."
    )
    yield (
        "Sizes in bytes take units, as in `8GB` or `64MiB`. "
        "[Durations](cli-details.md#durations) are written `300ms`, `1h30m` or "
        "`7d`, and `--flag=false` turns a switch off. "
        "[Installing](../installing.md#configuring-the-server) covers the configuration file."
    )
    for title, options in GROUPS.items():
        yield f"## {title}"
        yield "\n".join(map(server_option, options))
    yield "## Older names"
    older = [flag for flag in FLAGS.values() if flag.replacement]
    renamed = [flag for flag in older if flag.replacement == f"--{flag.name.partition('-')[2]}"]
    names = ", ".join(f"`--{flag.name}`" for flag in renamed)
    yield f"These flags now lack `experimental-`: {names}. Others have a replacement:"
    yield "\n".join(f"- `--{f.name}`: `{f.replacement}`" for f in older if f not in renamed)
    ignored = ", ".join(f"`--{name}`" for name in sorted(IGNORED_FLAGS))
    yield f"As etcd does, the server ignores {ignored}."
    for group in (gateway, grpc_proxy):
        yield f"## pykvd {group.name} start"
        shown = [o for o in group.commands["start"].params if isinstance(o, Option)]
        yield "\n".join(
            listing(o.long, o.type.text(o.default), o.help or "") for o in shown if not o.hidden
        )


def help_flags(*command: str) -> list[str]:
    """The list items for the flags that the help of a command of pykvctl lists as its own."""
    out = io.BytesIO()
    run([*command, "--help"], Streams(io.BytesIO(), out, io.BytesIO()), {})
    own = out.getvalue().decode().partition("\nOPTIONS:")[2].partition("\nGLOBAL OPTIONS:")[0]
    found = HELP_ROW.findall(own)
    return [listing(n, on or default, text) for n, on, default, text in found if n != "-h, --help"]


def commands() -> Iterator[str]:
    """The paragraphs of commands.md."""
    yield "# Commands"
    yield (
        "These are all commands of `pykvctl`. [Command line](../cli.md) shows them at work. A "
        "flag's default is in parentheses; without one it is empty, 0 or off."
    )
    yield "## Flags of all commands"
    yield "Each has a variable: `--endpoints` is `ETCDCTL_ENDPOINTS`."
    yield "\n".join(help_flags())
    summaries = dict(leaves(ROOT))
    flags = {name: help_flags(*name.split()) for name in summaries}
    uses = Counter(chain.from_iterable(flags.values()))
    shared = [item for item, count in sorted(uses.items()) if count >= SHARED_FROM]
    yield "## Shared flags"
    yield "\n".join(shared)
    for topic in TOPICS:
        yield f"## {topic}"
        for name in sorted(name for name in summaries if CATALOG[name].topic == topic):
            yield f"### {name}"
            yield prose(summaries[name])
            if CATALOG[name].example != f"pykvctl {name}":
                yield f"    {CATALOG[name].example}"
            if own := [item for item in flags[name] if item not in shared]:
                yield "\n".join(own)
            if names := [item.split("`")[1] for item in flags[name] if item in shared]:
                yield "[Shared](#shared-flags): " + ", ".join(f"`{each}`" for each in names) + "."


def pages() -> dict[Path, str]:
    """Each page with its text."""
    parts = {"flags.md": server_flags(), "commands.md": commands()}
    return {
        REFERENCE / name: "\n\n".join([GENERATED, *paragraphs]) + "\n"
        for name, paragraphs in parts.items()
    }


def summaries_module() -> str:
    """The text of SUMMARIES."""
    rows = (f'    "{name}": {json.dumps(text)},\n' for name, text in sorted(leaves(ROOT)))
    return (
        "# Written by `make generate`; do not edit.\n"
        "# ruff: noqa: E501\n"
        '"""The `short_help` of each command, so that `pykvctl --help` need not import them."""\n\n'
        f"SUMMARIES = {{\n{''.join(rows)}}}\n"
    )


if __name__ == "__main__":
    SUMMARIES.write_text(summaries_module())
    for path, text in pages().items():
        path.write_text(text)
