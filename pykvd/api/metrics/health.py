"""Requests to the health endpoints and their results."""

from collections.abc import Iterator

from pykvd.common.exposition import Family, counter, counters, gauges, labels


class HealthCounts:
    """Counts of `/health`, `/livez` and `/readyz`, which their handlers update."""

    def __init__(self) -> None:
        self.successes = 0
        self.failures = 0
        #: For each (endpoint, check): the last result, and the numbers of passes and failures.
        self._checks: dict[tuple[str, str], tuple[bool, int, int]] = {}

    def answered(self, *, healthy: bool) -> None:
        """Count a response of `/health` as a success or a failure."""
        if healthy:
            self.successes += 1
        else:
            self.failures += 1

    def checked(self, endpoint: str, check: str, *, ok: bool) -> None:
        """Count a single check of `/livez` or `/readyz`."""
        _, passed, failed = self._checks.get((endpoint, check), (ok, 0, 0))
        if ok:
            passed += 1
        else:
            failed += 1
        self._checks[endpoint, check] = (ok, passed, failed)

    def families(self) -> Iterator[Family]:
        """Yield the metrics of the health endpoints."""
        yield counter(
            "etcd_server_health_success", "Successful answers of /health.", self.successes
        )
        yield counter("etcd_server_health_failures", "Failed answers of /health.", self.failures)
        yield gauges(
            "etcd_server_healthcheck",
            "Whether the last run of a check passed.",
            (
                (labels(type=endpoint, name=check), int(ok))
                for (endpoint, check), (ok, _, _) in self._checks.items()
            ),
        )
        yield counters(
            "etcd_server_healthchecks_total",
            "Checks that were run.",
            (
                (labels(type=endpoint, name=check, status=status), count)
                for (endpoint, check), (_, passed, failed) in self._checks.items()
                for status, count in (("success", passed), ("error", failed))
            ),
        )
