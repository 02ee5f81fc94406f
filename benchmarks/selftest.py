"""`python -m benchmarks.selftest`: shows that the load generator is not what is measured.

Calls go to a handler that does nothing, from the same processes as in a real run; the server takes
its part of the same CPUs. Exits 1 when no row reaches the required rate.
"""

import sys
import tempfile
from pathlib import Path

from benchmarks.generator import Duration, Generator
from benchmarks.servers import fresh_server
from benchmarks.workloads import BY_NAME

_REQUIRED_RATE = 60_000
_WORKLOADS = ("put-1", "put-100", "put-1000", "put-deadline-100")
_PROCESSES = 2


def main() -> int:
    """Measure and print; returns the exit status."""
    best = 0.0
    with (
        fresh_server("empty", Path(tempfile.gettempdir())) as server,
        Generator(_PROCESSES) as generator,
    ):
        server.start()
        for name in _WORKLOADS:
            figures = generator.measure(BY_NAME[name], server.port, Duration(0.5, 2.0))
            print(
                f"{name}: {figures.value:,.6g} {BY_NAME[name].row.unit}, "
                f"p50 {figures.p50_ms:.3g} ms, p99 {figures.p99_ms:.3g} ms, "
                f"generator {figures.generator_busy:.2f} cores"
            )
            best = max(best, figures.value)
    passed = best >= _REQUIRED_RATE
    print(f"{'reaches' if passed else 'does not reach'} {_REQUIRED_RATE:,} calls/s")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
