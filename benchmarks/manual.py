"""Measure what the manual shows, and write its figures.

Run it on an idle machine. Each round is saved, and a second call continues where the first ended.
In the pages, all between `<!-- figures: NAME -->` and `<!-- end -->` is replaced.
"""

import json
import re
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple, cast

import click

from benchmarks.chart import chart
from benchmarks.command import Measurement, only, require
from benchmarks.errors import BenchmarkError
from benchmarks.machine import describe, python_version, version
from benchmarks.report import CPU, RATE, Round, Tables, markdown, medians, number
from benchmarks.servers import REPOSITORY

PAGES = ("README.md", "docs/performance.md", "docs/reference/benchmarks.md")
_MARKED = re.compile(r"(<!-- figures: (\S+) -->)(.*?)(<!-- end -->)", re.DOTALL)
_BUILDS = ("pure", "compiled")


class Part(NamedTuple):
    """A subcommand with arguments, those that a trial adds, and a pattern for the titles shown."""

    call: str
    trial: str = ""
    titles: str = ""
    #: A pattern for further titles, which are shown at the mark `NAME-details`.
    details: str = ""
    #: Whether the columns are the pure build on two Pythons, instead of the two builds.
    compares_pythons: bool = False


PARTS = {
    "steady": Part("steady --seconds 2", "--seconds 0.2", "CPU|median"),
    "etcd-tool": Part(
        "etcd-tool --only 'put(-1|-10k)?|stm|cluster-(put-1|put|get)'", "--scale 0.02"
    ),
    "pythons": Part(
        "etcd-tool --only 'put(-1)?|cluster-get'", "--scale 0.02", RATE, compares_pythons=True
    ),
    "outages": Part("outages --only '(?!failover).*'", "--only killed", "pause", "(?!pause)"),
    "neighbours": Part("neighbours --only 'lists|delete'", "--only lists", "worst (Put|Get)"),
    "embedded": Part("embedded"),
    "workers": Part("workers", "--jobs 3000 --only no-op.*"),
    "jobs": Part("jobs", "--size 1 --only schedules"),
    "slow-links": Part("slow-links --only leader --seconds 2", "--seconds 0.5", "mean latency, "),
    "bulk": Part("bulk --keys 50000", "--keys 1000"),
    "history": Part("history", "--revisions 500"),
    "past": Part("past", "--keys 100"),
    "lists": Part("lists", "--megabytes 1"),
    "many-keys": Part("many-keys --keys 500000 --value-bytes 64", "--keys 1000"),
    "many-clients": Part(
        "many-clients --connections 2000 --watches 20000", "--connections 50 --watches 500"
    ),
    "idle": Part("idle --keys 10000 --seconds 6", "--keys 100 --seconds 1", "CPU|memory with"),
    "commands": Part(
        "commands --only '(?!get-(json|fields|protobuf)|transfer-(json|yaml)$).*'",
        "--keys 1000",
        "start|size",
    ),
    "command-line": Part("command-line --calls 3", "--calls 1"),
}


def _single_figures(parts: dict[str, Tables]) -> dict[str, float]:
    """What the README quotes."""
    figures: dict[str, float] = {}
    if "etcd-tool" in parts:
        puts = parts["etcd-tool"][RATE]["Put, 100 clients"]
        figures |= {f"puts-{name}": rate for name, rate in puts.items()}
    if "outages" in parts:
        pauses = parts["outages"]["pause of writes, s"]["leader killed"]
        figures |= {f"pause-{name}": seconds for name, seconds in pauses.items()}
    if "workers" in parts:
        rates = parts["workers"][RATE]["no-op jobs"]
        figures |= {f"jobs-{name}": rate for name, rate in rates.items()}
    return figures


def write(machine: str, release: str, rounds: dict[str, list[Round]], root: Path) -> None:
    """Replace the figures of the parts in `rounds` in the pages below `root`, and their chart."""
    parts, blocks = {}, {"machine": machine}
    for name, done in rounds.items():
        part, found = PARTS[name], medians(done)
        call = f"python -m benchmarks {part.call}"
        source = f"Medians of {len(done)} rounds of `{call}`, with {release}."
        for mark, titles in ((name, part.titles), (f"{name}-details", part.details)):
            parts[mark] = {title: found[title] for title in found if re.match(titles, title)}
            blocks[mark] = f"{markdown(parts[mark], list(done[0]))}\n\n{source}"
    texts = {name: f"\n\n{block}\n\n" for name, block in blocks.items()}
    texts |= {name: number(value) for name, value in _single_figures(parts).items()}
    for page in map(root.joinpath, PAGES):
        page.write_text(
            _MARKED.sub(lambda m: m[1] + texts.get(m[2], m[3]) + m[4], page.read_text())
        )
    if "etcd-tool" in parts:
        costs = parts["etcd-tool"][CPU].items()
        ratios = [(row, [cells["etcd"] / cells[each] for each in _BUILDS]) for row, cells in costs]
        (root / "docs/images/speed.svg").write_text(chart(ratios))


def _resume(file: Path, servers: list[str]) -> Any:
    """The results so far. Raises BenchmarkError if they would mix releases or interpreters."""
    versions = [*map(version, servers), sys.version]
    if versions[1] != f"{versions[0]} compiled":
        raise BenchmarkError(f"{servers[1]} has {versions[1]}, not {versions[0]} compiled")
    if not file.exists():
        return {"versions": versions, "machine": describe(servers), "rounds": {}}
    saved = json.loads(file.read_text())
    if saved["versions"] != versions:
        raise BenchmarkError(f"{file} is of {', '.join(saved['versions'])}: remove it first")
    return saved


@click.command("manual", help=__doc__)
@click.option("--compiled", default="build/compiled", help="The directory of the compiled build.")
@click.option("--debian", default=".venv", help="A virtual environment of Debian's Python.")
@click.option("--results", default="build/figures", type=Path, help="The directory of the rounds.")
@click.option("--rounds", default=3, type=click.IntRange(3), help="Of each part.")
@click.option("--again", multiple=True, type=click.Choice(list(PARTS)), help="Repeat this part.")
@click.option("--trial", is_flag=True, help="One tiny round, and copies of the pages in RESULTS.")
@only(PARTS)
def command(
    *,
    compiled: str,
    debian: str,
    rows: list[str],
    results: Path,
    rounds: int,
    again: tuple[str, ...],
    trial: bool,
) -> None:
    group = cast("click.Group", click.get_current_context().find_root().command)
    file = results / ("trial.json" if trial else "rounds.json")
    saved, failures = _resume(file, ["pykvd", compiled, "etcd"]), []
    saved["rounds"] |= {name: [] for name in again}
    results.mkdir(parents=True, exist_ok=True)
    for name in rows:
        part = PARTS[name]
        servers = {"pykvd": "pure", compiled: "compiled", "etcd": "etcd"}
        if part.compares_pythons:
            servers = {each: python_version(each) for each in ("pykvd", debian)} | {"etcd": "etcd"}
        sub, *words = shlex.split(f"{part.call} {part.trial if trial else ''}")
        measurement, done = cast("Measurement", group.commands[sub]), saved["rounds"].get(name, [])
        params, names = measurement.make_context(sub, words).params, measurement.columns or servers
        for turn in range(len(done), 1 if trial else rounds):
            require(measurement.needs)
            begin = time.monotonic()
            found, failed = measurement.round(turn, list(names), params)
            click.echo("\n".join(failed) or f"  {time.monotonic() - begin:.0f} s", err=True)
            if failed:
                failures.append(name)
                continue
            done.append({servers.get(column, column): rows for column, rows in found.items()})
            saved["rounds"][name] = done
            file.with_suffix(".new").write_text(json.dumps(saved, indent=1))
            file.with_suffix(".new").replace(file)
    if failures:
        parts = ", ".join(dict.fromkeys(failures))
        raise BenchmarkError(f"no page was written; call again to complete {parts}")
    root = results if trial else REPOSITORY
    if trial:
        shutil.copytree(REPOSITORY / "docs", root / "docs", dirs_exist_ok=True)
        shutil.copy(REPOSITORY / "README.md", root)
    write(
        saved["machine"], saved["versions"][0], {name: saved["rounds"][name] for name in rows}, root
    )
    click.echo(f"Wrote the chart and {', '.join(PAGES)} in {root}")
