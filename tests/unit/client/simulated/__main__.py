"""Runs seeds of the recipes' model, or shows one of them line by line."""

import argparse
import sys
import traceback
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.unit.client.simulated.model import Run
from tests.unit.client.simulated.recipes import SCENARIOS


def failure_of(seed, **given):
    """What went wrong, in a few lines; empty if nothing did."""
    try:
        Run(seed, **given).check()
    except Exception as error:  # noqa: BLE001 - the other seeds go on
        return "".join(traceback.format_exception_only(error))
    return ""


def main():
    parser = argparse.ArgumentParser("python -m tests.unit.client.simulated", description=__doc__)
    parser.add_argument("--seed", type=int, help="show this run")
    parser.add_argument("--first", type=int, default=0, help="the first of many seeds")
    parser.add_argument("--many", type=int, default=100, help="how many to run")
    parser.add_argument("--jobs", type=int, help="processes; by default one for each core")
    parser.add_argument("--recipe", choices=SCENARIOS, help="instead of the seed's recipe")
    options = parser.parse_args()
    given = {"recipe": options.recipe} if options.recipe else {}
    if options.seed is not None:
        run = Run(options.seed, **given)
        try:
            run.check()
        finally:
            print(run.plan, *run.lines(), sep="\n")
        return 0
    seeds, failed = range(options.first, options.first + options.many), 0
    with ProcessPoolExecutor(options.jobs) as pool:
        for failure in filter(None, pool.map(partial(failure_of, **given), seeds)):
            failed += 1
            print(failure, flush=True)
    print(f"{failed} of {len(seeds)} seeds failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
