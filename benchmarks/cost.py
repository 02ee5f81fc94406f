"""`python -m benchmarks.cost CHECKOUT...`: CPU time of the server for each call.

Checkouts of this repository (this one where none is named) serve the same load in turn. Where other
work keeps the machine busy, rates say little, but what a call costs still can be compared.
"""

import argparse
import statistics
import sys
from collections.abc import Sequence

from benchmarks.generator import Duration, Generator
from benchmarks.measuring import measure_on, started_for
from benchmarks.servers import server_name
from benchmarks.workload import Workload
from benchmarks.workloads import BY_NAME


def measure(
    generator: Generator, workload: Workload, checkout: str, duration: Duration
) -> tuple[float, float]:
    """Microseconds of CPU time for each call, and calls a second."""
    with started_for(workload, checkout) as servers:
        figures = measure_on(servers, generator, workload, duration)
    assert figures.cpu_us is not None
    return figures.cpu_us, figures.value


def main(arguments: Sequence[str]) -> None:
    """Print each round and the medians."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cost", description=__doc__)
    parser.add_argument("checkouts", nargs="*", type=server_name, default=["pykvd"])
    parser.add_argument("--workloads", default="put-100,range-linearizable-100")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3.0, help="measured in each round")
    options = parser.parse_args(arguments)
    duration = Duration(options.seconds / 4, options.seconds)
    with Generator(2) as generator:
        for name in options.workloads.split(","):
            costs: dict[str, list[float]] = {each: [] for each in options.checkouts}
            for _ in range(options.rounds):
                for checkout, found in costs.items():
                    cost, rate = measure(generator, BY_NAME[name], checkout, duration)
                    found.append(cost)
                    print(f"  {checkout} {name}: {cost:.2f} us, {rate:,.0f}/s", file=sys.stderr)
            for checkout, found in costs.items():
                low, middle = min(found), statistics.median(found)
                print(f"{checkout} {name}: median {middle:.2f} us, least {low:.2f} us", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
