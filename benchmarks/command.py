"""What the subcommands share: their options, and rounds in which the servers take turns."""

import re
import shutil
import subprocess
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, closing
from typing import Any, TypeVar

import click
import grpc

from benchmarks.errors import BenchmarkError
from benchmarks.machine import describe
from benchmarks.report import Round, markdown, medians

F = TypeVar("F", bound=Callable[..., Any])
#: The tests' harness reports a timeout as an AssertionError.
_FAILURES = (BenchmarkError, OSError, AssertionError, grpc.RpcError, subprocess.SubprocessError)


class Measurement(click.Command):
    """A subcommand whose function gets a server's name, and yields the readings of one round.

    `columns` are compared instead of servers. With `side_by_side` all run at once and take turns
    at each row, because a shared machine's speed changes within minutes. `needs` is a program.
    """

    def __init__(
        self,
        *,
        columns: Sequence[str] = (),
        side_by_side: bool = False,
        needs: str = "",
        servers: str = "pykvd,etcd",
        **kw: Any,
    ) -> None:
        super().__init__(**kw)
        self.columns, self._side_by_side, self.needs = columns, side_by_side, needs
        amount("--rounds", 3, "The figures are medians of so many.")(self)
        if not columns:
            text = (
                "With commas: pykvd, etcd, releases, directories with another build or checkout, "
                "or virtual environments of another Python."
            )
            click.option("--servers", default=servers, help=text)(self)

    def invoke(self, ctx: click.Context) -> None:
        """Measure, and print the tables."""
        require(self.needs)
        names = self.columns or ctx.params["servers"].split(",")
        click.echo(describe([] if self.columns else names) + "\n")
        done = [self.round(number, names, ctx.params) for number in range(ctx.params["rounds"])]
        click.echo(markdown(medians([found for found, _ in done]), names))
        if failures := [each for _, failed in done for each in failed]:
            raise BenchmarkError("\n".join(failures))

    def round(
        self, number: int, names: Sequence[str], params: dict[str, Any]
    ) -> tuple[Round, list[str]]:
        """The figures and the failures of a round; in each another server begins."""
        assert self.callback
        click.echo(f"{self.name}: round {number + 1}", err=True)
        options = {key: params[key] for key in params.keys() - {"rounds", "servers"}}
        found: Round = {name: {} for name in names}
        failures = []
        with ExitStack() as stack:
            runs = {n: stack.enter_context(closing(self.callback(n, **options))) for n in names}
            turns = deque(runs)
            turns.rotate(-number)
            while turns:
                try:
                    row, figures = next(runs[turns[0]])
                    found[turns[0]].setdefault(row, {}).update(figures)
                    turns.rotate(-self._side_by_side)
                except StopIteration:
                    turns.popleft()
                except _FAILURES as error:
                    failures.append(f"{self.name} failed on {turns.popleft()}: {error}")
        return found, failures


def require(program: str) -> None:
    """Raise BenchmarkError if a program is named and missing."""
    if program and not shutil.which(program):
        raise BenchmarkError(f"this needs the program `{program}` on the PATH")


def amount(flag: str, default: float, text: str, *, zero: bool = False) -> Callable[[F], F]:
    """An option for a positive number of the default's type."""
    kind = click.IntRange if isinstance(default, int) else click.FloatRange
    return click.option(flag, default=default, type=kind(0, min_open=not zero), help=text)


def only(names: Collection[str]) -> Callable[[F], F]:
    """The option `--only`, whose value is the list of the names that match."""

    def choose(_context: click.Context, _option: click.Parameter, pattern: str) -> list[str]:
        try:
            if chosen := [name for name in names if re.fullmatch(pattern, name)]:
                return chosen
        except re.error as error:
            raise click.BadParameter(str(error)) from None
        raise click.BadParameter(f"it matches none of: {'; '.join(names)}")

    text = f"Of: {'; '.join(names)}."
    return click.option("--only", "rows", default=".*", metavar="REGEX", callback=choose, help=text)
