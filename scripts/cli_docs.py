"""Writes the reference pages of all flags and commands, and the summaries for `pykvctl --help`.

    python scripts/cli_docs.py

A test compares the pages with this output, so that they are always those of the programs.
"""

import io
import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from pykvctl.commands import ROOT
from pykvctl.dispatch import run
from pykvctl.options.catalog import CATALOG, FILES, HISTORY, TOPICS, V2
from pykvctl.options.usage import leaves
from pykvctl.terminal.streams import Streams
from pykvd.common.flags.values import Option
from pykvd.config.catalog import FLAGS, GROUPS, IGNORED_FLAGS
from pykvd.config.support import NO_EFFECT, REFUSED
from pykvd.proxy.commands import gateway, grpc_proxy

REFERENCE = Path(__file__).parent.parent / "docs" / "reference"
SUMMARIES = Path(__file__).parent.parent / "pykvctl" / "options" / "summaries.py"
GENERATED = "<!-- Written by `make generate`; do not edit. -->"
FLAG_COLUMNS = ("flag", "default", "meaning")
NOTES = dict.fromkeys(NO_EFFECT, " No effect.") | dict.fromkeys(REFUSED, " Refused.")
#: Links to the earlier headings of these topics keep working.
OLD_ANCHORS = {
    HISTORY: "the-past-of-keys",
    FILES: "files-without-a-server",
    V2: "habits-of-etcd-v2",
}
#: A flag in the help of pykvctl: its names, the default of a switch or of another flag, its text.
HELP_ROW = re.compile(r"^ +((?:-\w, )?--[\w-]+)(?:\[=(\w+)\]|=(.*?))\t+(.*)$", re.MULTILINE)


def table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    """A Markdown table."""
    lines = [head, ("---",) * len(head), *rows]
    return "\n".join(
        "| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |" for line in lines
    )


def prose(text: str) -> str:
    """Help text that Markdown does not take for markup."""
    return re.sub(r"([<*])", r"\\\1", text).replace(r"\<", "&lt;")


def flag_row(names: str, default: str, text: str) -> tuple[str, ...]:
    """A row under FLAG_COLUMNS."""
    default = default.strip('"[]')
    return f"`{names}`", default and f"`{default}`", prose(text)


def server_flags() -> Iterator[str]:
    """The paragraphs of flags.md."""
    yield "# Server flags"
    yield (
        "These are the flags of `pykvd` and `pykvd discovery`; the proxies' come last. A server "
        "flag has a variable: `--data-dir` is `ETCD_DATA_DIR`.\n"
        "Sizes in bytes take units, as in `8GB` or `64MiB`.\n"
        "[Durations](cli-details.md#durations) are written `300ms`, `1h30m` or "
        "`7d`, and `--flag=false` turns a switch off. "
        "[Installing](../installing.md#configuring-the-server) covers the configuration file."
    )
    for title, options in GROUPS.items():
        yield f"## {title}"
        rows = (
            flag_row(f"--{o.flag}", o.kind.show(o.default), o.help + NOTES.get(o.flag, ""))
            for o in options
        )
        yield table(FLAG_COLUMNS, rows)
    yield "## Older names"
    older = [(f"`--{f.name}`", f"`{f.replacement}`") for f in FLAGS.values() if f.replacement]
    yield table(("flag", "now"), older)
    ignored = ", ".join(f"`--{name}`" for name in sorted(IGNORED_FLAGS))
    yield f"As etcd does, the server ignores {ignored}."
    for group in (gateway, grpc_proxy):
        yield f"## pykvd {group.name} start"
        shown = [o for o in group.commands["start"].params if isinstance(o, Option)]
        rows = (
            flag_row(o.long, o.type.text(o.default), o.help or "") for o in shown if not o.hidden
        )
        yield table(FLAG_COLUMNS, rows)


def help_rows(*command: str) -> list[tuple[str, ...]]:
    """The flags that the help of a command of pykvctl lists as its own."""
    out = io.BytesIO()
    run([*command, "--help"], Streams(io.BytesIO(), out, io.BytesIO()), {})
    own = out.getvalue().decode().partition("\nOPTIONS:")[2].partition("\nGLOBAL OPTIONS:")[0]
    found = HELP_ROW.findall(own)
    return [flag_row(n, on or default, text) for n, on, default, text in found if n != "-h, --help"]


def commands() -> Iterator[str]:
    """The paragraphs of commands.md."""
    yield "# Commands"
    yield "These are all commands of `pykvctl`. [Command line](../cli.md) shows them at work."
    yield "## Flags of all commands"
    yield "Each has a variable: `--endpoints` is `ETCDCTL_ENDPOINTS`."
    yield table(FLAG_COLUMNS, help_rows())
    summaries = dict(leaves(ROOT))
    for topic in TOPICS:
        if topic in OLD_ANCHORS:
            yield f'<a id="{OLD_ANCHORS[topic]}"></a>'
        yield f"## {topic}"
        for name in sorted(name for name in summaries if CATALOG[name].topic == topic):
            yield f"### {name}"
            yield prose(summaries[name])
            yield f"    {CATALOG[name].example}"
            if rows := help_rows(*name.split()):
                yield table(FLAG_COLUMNS, rows)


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
