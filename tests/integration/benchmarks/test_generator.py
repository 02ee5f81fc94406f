"""Generator processes and server life cycle, with the empty responder as the server."""

from collections.abc import Iterator
from time import process_time

import pytest

from benchmarks.errors import BenchmarkError
from benchmarks.generator import Duration, Generator
from benchmarks.report import RATE
from benchmarks.servers import Server, lone_server
from benchmarks.workloads import BY_NAME

#: Real time, so longer than a busy machine stalls.
SHORT = Duration(0.05, 3.0)


@pytest.fixture(scope="module")
def generator() -> Iterator[Generator]:
    with Generator(2) as started:
        yield started


@pytest.fixture
def server() -> Iterator[Server]:
    with lone_server("empty") as running:
        yield running


def test_the_load_generator_reports_a_plausible_rate_and_ordered_latencies(
    generator: Generator, server: Server
) -> None:
    figures = generator.measure(BY_NAME["put-100"], [server.client_port], SHORT, process_time)

    assert figures[RATE] > 1000
    assert 0 < figures["median latency, ms"] <= figures["p99 latency, ms"]


def test_a_single_client_workload_keeps_about_one_request_in_flight(
    generator: Generator, server: Server
) -> None:
    figures = generator.measure(BY_NAME["put-1"], [server.client_port], SHORT, process_time)

    assert 0 < figures[RATE] * figures["median latency, ms"] / 1000 < 2


def test_too_short_responses_fail_the_benchmark(generator: Generator, server: Server) -> None:
    with pytest.raises(BenchmarkError, match="replies had"):
        generator.measure(
            BY_NAME["range-serializable-100"], [server.client_port], SHORT, process_time
        )


def test_the_load_generator_raises_a_benchmark_error_if_its_server_has_stopped(
    generator: Generator, server: Server
) -> None:
    server.stop()

    with pytest.raises(BenchmarkError, match=r"[Cc]onnect"):
        generator.measure(BY_NAME["put-1"], [server.client_port], SHORT, process_time)
    with pytest.raises(BenchmarkError, match="empty is gone"):
        server.check()


def test_a_benchmark_server_reports_its_memory_and_is_removed_afterwards() -> None:
    with lone_server("empty") as server:
        assert 0 < server.megabytes() < server.megabytes(mapped_files=True)
        assert server.home.exists()

    assert not server.running
    assert not server.home.parent.exists()
