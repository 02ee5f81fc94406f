"""`python -m tests.integration.soak`: use a server for long, and fail when it keeps growing."""

import sys
from collections.abc import Iterator

import click

from tests.harness import PYKVD, running
from tests.integration.soak.churn import PatientClient, compact, kinds
from tests.integration.soak.deployment import soak
from tests.integration.soak.observer import FLAGS, Observation, Observer

#: Growth of the second half of the rounds that is no growth: what the newest records, the tokens
#: and a segment of the log may take, and noise.
TOLERANCE = Observation(blocks=200_000, memory=6 << 20, threads=4, descriptors=8, files=72 << 20)


def growing(seen: list[Observation]) -> list[str]:
    """What has not settled: it grew from the middle to the end by more than is tolerated."""
    middle, last = seen[len(seen) // 2], seen[-1]
    return [
        f"{name} grew from {before} to {after}"
        for name, before, after, allowed in zip(
            Observation._fields, middle, last, TOLERANCE, strict=True
        )
        if after - before > allowed
    ]


@click.command()
@click.option("--rounds", default=20, show_default=True, help="Rounds of each kind of use.")
@click.option("--count", default=1000, show_default=True, help="How often in a round.")
@click.option("--kind", "only", multiple=True, help="Only this kind; may be repeated.")
@click.option("--minutes", default=30.0, show_default=True, help="Of a cluster with a fleet.")
@click.option(
    "--source",
    type=click.Path(exists=True, file_okay=False, resolve_path=True),
    help="Directory with the cluster's pykvd, such as build/compiled.",
)
def main(
    rounds: int, count: int, only: tuple[str, ...], minutes: float, source: str | None
) -> None:
    """Soak a server with each kind of use, then a cluster. 0 rounds or minutes skip that part."""
    faults = list(_soak_each_kind(rounds, count, only)) if rounds > 0 else []
    if minutes > 0:
        faults += soak(minutes, source)
    click.echo("\n".join(f"FAILED: {each}" for each in faults) or "PASSED", err=bool(faults))
    sys.exit(bool(faults))


def _soak_each_kind(rounds: int, count: int, only: tuple[str, ...]) -> Iterator[str]:
    for name, churn in kinds():
        if only and name not in only:
            continue
        with running(PYKVD, FLAGS) as server, PatientClient(server.endpoint) as client:
            observer = Observer(server)
            seen = []
            for number in range(1, rounds + 1):
                churn(client, count)
                compact(client)
                seen.append(observer.look())
                click.echo(f"{name} {number}: {_line(seen[-1])}")
        for fault in growing(seen):
            yield f"{name}: {fault}"


def _line(seen: Observation) -> str:
    return (
        f"{seen.memory / 1e6:.1f} MB, {seen.blocks} blocks, {seen.threads} threads, "
        f"{seen.descriptors} descriptors, {seen.files / 1e6:.1f} MB of files"
    )


if __name__ == "__main__":
    main()
