"""`python -m tests.links`: compare the checkout with the last release on bad links.

Both play the same random histories of slow, stalled and dead links, side by side. The trial fails
only for a history that breaks the contract although the last release keeps it, in each of three
runs. It also lists all other shortfalls. See docs/adr/0024-four-races.md.
"""

import asyncio
import random
import resource
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

import click
import pytest

from tests.harness.releases import LAST, RELEASES, REPOSITORY, released
from tests.links import report
from tests.links.histories import History
from tests.links.processes import LATE, Cluster, Release
from tests.links.runs import Runner
from tests.links.verdicts import Verdict

#: As many as two cores can run without delays of their own, with three releases.
HISTORIES_AT_ONCE = 186
#: With a greater share of late puts, the machine's own delays may hide a regression.
BUSY_SHARE = 0.05


@click.command()
@click.option("--seed", type=int, help="Without it a new seed is drawn.")
@click.option("--histories", "count", default=400, show_default=True)
@click.option("--only", type=int, help="Play only this history, and show its timeline.")
@click.option(
    "--also",
    type=click.Choice(list(RELEASES)[:-1]),
    multiple=True,
    help="An older release to compare with; may be repeated.",
)
def main(seed, count, only, also):
    """Compare the checkout with the last release on random histories of bad links."""
    if seed is None:
        seed = random.randrange(1_000_000)
    print(f"Seed {seed}; the trial takes some minutes, and needs an idle machine.", flush=True)
    numbers = range(count) if only is None else [only]
    histories = [History(seed, number) for number in numbers]
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with tempfile.TemporaryDirectory(prefix="pykvd-releases-") as folder:
        releases = [_unpacked(each, Path(folder)) for each in RELEASES if each in (*also, LAST)]
        releases.append(Release("checkout", REPOSITORY))
        verdicts, late_share = asyncio.run(_play(histories, releases))

    if only is not None:
        report.print_timelines(verdicts[0])
    report.print_sums(verdicts, [each.name for each in releases])
    report.print_shortfalls(verdicts)
    print(f"{late_share:.1%} of the puts that passed no relay were over {LATE} s late.")
    if regressions := [each.history.number for each in verdicts if each.is_regression]:
        sys.exit(
            f"FAILED: only {LAST} keeps the contract in the histories {regressions}. See one with\n"
            f'    make links FLAGS="--seed {seed} --only {regressions[0]}"'
        )
    doubt = ", but the machine was too busy to be sure" if late_share > BUSY_SHARE else ""
    print(f"The histories of seed {seed} have passed{doubt}.")


def _unpacked(version, folder):
    try:
        released(version, folder / version)
    except pytest.skip.Exception as error:
        sys.exit(error.msg)
    return Release(version, folder / version)


async def _play(histories, releases):
    """Returns the verdict of each history, and the share of late puts."""
    cluster = Cluster()
    runner = Runner(cluster.ports)
    places = asyncio.Semaphore(HISTORIES_AT_ONCE)
    names = [each.name for each in releases]

    async def judge(history):
        verdict = Verdict(history, names)
        async with places:
            while verdict.needs_another_run:
                outcomes = await asyncio.gather(*(runner.run(history, each) for each in releases))
                verdict.runs.append(dict(zip(names, outcomes, strict=True)))
        return verdict

    async with AsyncExitStack() as stack:
        await cluster.start(stack, releases[-1])
        for release in releases:
            await release.start_clients(stack)
        verdicts = await asyncio.gather(*map(judge, histories))
    return verdicts, cluster.late_share


if __name__ == "__main__":
    main()
