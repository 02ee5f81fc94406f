"""`python -m tests.simulation --seed N` shows one run; `--many N` runs seeds 0 to N - 1.

`--planted` breaks one rule after the other on purpose, and tells how many seeds find it.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from functools import partial
from multiprocessing import get_context
from typing import TYPE_CHECKING

from tests.simulation.simulator.archive_world import archive_world, attempt_archive
from tests.simulation.simulator.liveness import LivenessWorld
from tests.simulation.simulator.rare import never_reached
from tests.simulation.simulator.run import Result, SeedFailed, attempt, run_world
from tests.simulation.simulator.world import World

if TYPE_CHECKING:
    from collections.abc import Callable

SHOWN_FAILURES = 5


def show(world: World, *, messages: bool) -> int:
    """Print the trace of one run; returns the exit status."""
    failure = ""
    try:
        run_world(world)
    except SeedFailed as error:
        failure = str(error).split("\n")[0]
    print(world.plan)
    print("\n".join(world.lines(messages=messages)))
    print(failure or f"seed {world.seed} holds")
    return 1 if failure else 0


def run_many(first: int, count: int, processes: int | None, run: Callable[[int], Result]) -> int:
    """Run many seeds, on all cores unless told otherwise; returns the exit status."""
    began, counts, failures = time.monotonic(), Counter[str](), []
    with get_context("spawn").Pool(processes) as pool:
        for result in pool.imap_unordered(run, range(first, first + count), chunksize=8):
            counts += result.counts
            if result.failure:
                failures.append(result)
                text = result.failure if len(failures) <= SHOWN_FAILURES else ""
                print(text or result.failure.split("\n")[0], flush=True)
    seconds = time.monotonic() - began
    for what, number in counts.most_common():
        print(f"{number:10} {what}")
    if run is attempt:
        print(f"rare paths never reached: {never_reached(counts) or 'none'}")
    seeds = sorted(result.seed for result in failures)
    print(f"{count} seeds in {seconds:.0f}s, {count / seconds:.1f}/s; failed: {seeds or 'none'}")
    return 1 if failures else 0


def show_planted(first: int) -> int:
    """Print the table of planted faults, as Markdown; returns the exit status."""
    from tests.simulation.simulator.planted import FAULTS, SEEDS_MAX, find

    missed = 0
    print("| what is broken | seeds until it is found |\n| --- | ---: |")
    for name, (breaks, _) in FAULTS.items():
        found = find(name, first=first)
        missed += not found.seeds
        print(f"| {breaks} | {found.seeds or f'not in {SEEDS_MAX}'} |", flush=True)
    return 1 if missed else 0


def main() -> int:
    """Read the arguments and run."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seed", type=int, help="show the run of this seed")
    parser.add_argument("--messages", action="store_true", help="show all messages, too")
    parser.add_argument("--many", type=int, default=500, help="run so many seeds")
    parser.add_argument("--first", type=int, default=0, help="begin with this seed")
    parser.add_argument("--processes", type=int, help="how many at a time (all cores)")
    parser.add_argument("--planted", action="store_true", help="plant faults and find them")
    parser.add_argument("--archive", action="store_true", help="archive and restore, too")
    parser.add_argument("--liveness", action="store_true", help="heal only a majority")
    options = parser.parse_args()
    if options.planted:
        return show_planted(options.first)
    if options.seed is not None and options.archive:
        with archive_world(options.seed) as world:
            return show(world, messages=options.messages)
    if options.seed is not None:
        kind = LivenessWorld if options.liveness else World
        return show(kind(options.seed), messages=options.messages)
    run = attempt_archive if options.archive else attempt
    if options.liveness:
        run = partial(attempt, kind=LivenessWorld)
    return run_many(options.first, options.many, options.processes, run)


if __name__ == "__main__":
    sys.exit(main())
