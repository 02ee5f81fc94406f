"""Metrics of gRPC calls by method and outcome, with the names of go-grpc-prometheus."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache

from pykvd.common.etcd import methods
from pykvd.common.etcd.methods import PLAIN
from pykvd.common.exposition import Family, Labels, counter, counters, histograms, labels
from pykvd.common.histogram import Histogram
from pykvd.common.status import Code
from pykvd.net.transport.cutoffs import Limit
from pykvd.net.transport.statistics import CALL_BOUNDS, Counters, MethodCounters

#: Streaming methods with their type; all others are unary.
STREAMS = {
    methods.RANGE_STREAM.path: "server_stream",
    methods.SNAPSHOT.path: "server_stream",
    methods.WATCH.path: "bidi_stream",
    methods.LEASE_KEEP_ALIVE.path: "bidi_stream",
    methods.HEALTH_WATCH: "server_stream",
    methods.REFLECTION: "bidi_stream",
    methods.REFLECTION_V1ALPHA: "bidi_stream",
    methods.ELECTION_OBSERVE: "server_stream",
}
#: The names of the gRPC status codes as Go spells them, for the `grpc_code` label.
CODE_NAMES = {
    **{code: "".join(part.capitalize() for part in code.name.split("_")) for code in Code},
    Code.OK: "OK",
    Code.CANCELLED: "Canceled",
}

_ByPath = Mapping[str, Sequence[MethodCounters]]


def families(sources: Sequence[Counters], *, timed: bool) -> Iterator[Family]:
    """Yield the call metrics of all listeners together.

    Every method has a sample for every status code from the start.
    """
    by_path = _by_path(sources)
    yield _per_method("grpc_server_started_total", "Calls begun.", by_path, _started)
    yield _per_method("grpc_server_msg_received_total", "Messages received.", by_path, _received)
    yield _per_method("grpc_server_msg_sent_total", "Messages sent.", by_path, _sent)
    yield counters(
        "grpc_server_handled_total",
        "Calls finished, by status code.",
        _handled(by_path),
    )
    if timed:
        yield histograms(
            "grpc_server_handling_seconds",
            "Seconds from the headers of a call to its end.",
            ((_labels(path), _seconds(found)) for path, found in by_path.items()),
        )
    yield _by_version(sources)
    yield counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from clients.",
        sum(source.bytes_received for source in sources),
    )
    yield counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to clients.",
        sum(source.bytes_sent for source in sources),
    )
    yield counters(
        "pykvd_connections_ended_total",
        "Connections that a limit has ended.",
        (
            (labels(limit=limit.value), sum(source.cutoffs.get(limit, 0) for source in sources))
            for limit in Limit
        ),
    )


def stream_count(sources: Sequence[Counters], path: str) -> int:
    """Return the number of open calls of a streaming method."""
    return sum(
        method.started - method.ok - sum(method.failed.values())
        for source in sources
        for method in source.methods.get(path, {}).values()
    )


def _by_path(sources: Sequence[Counters]) -> _ByPath:
    found: defaultdict[str, list[MethodCounters]] = defaultdict(list)
    for source in sources:
        for path, versions in source.methods.items():
            # Count calls of the Writes service under etcd's method names, which dashboards use.
            found[PLAIN.get(path, path)] += versions.values()
    return found


def _per_method(
    name: str, text: str, by_path: _ByPath, count: Callable[[str, MethodCounters], int]
) -> Family:
    return counters(
        name,
        text,
        (
            (_labels(path), sum(count(path, each) for each in found))
            for path, found in by_path.items()
        ),
    )


def _started(_path: str, method: MethodCounters) -> int:
    return method.started


def _received(path: str, method: MethodCounters) -> int:
    return method.received if path in STREAMS else method.started


def _sent(path: str, method: MethodCounters) -> int:
    return method.sent if path in STREAMS else method.ok


def _handled(by_path: _ByPath) -> list[tuple[Labels, float]]:
    """Return the number of finished calls for each method and status code.

    These are half of all samples; most are 0 and the same at every scrape, so they are cached.
    """
    samples: list[tuple[Labels, float]] = []
    for path, found in by_path.items():
        zeros = _zeros(path)
        if not any(method.ok or method.failed for method in found):
            samples += zeros
            continue
        for code, (label_set, _) in zip(CODE_NAMES, zeros, strict=True):
            samples.append((label_set, sum(_ended(method, code) for method in found)))
    return samples


@cache
def _zeros(path: str) -> list[tuple[Labels, float]]:
    return [(labels(grpc_code=name, **_names(path)), 0) for name in CODE_NAMES.values()]


def _ended(method: MethodCounters, code: Code) -> int:
    return method.ok if code is Code.OK else method.failed.get(code, 0)


def _seconds(found: Sequence[MethodCounters]) -> Histogram:
    total = Histogram(CALL_BOUNDS)
    for method in found:
        total.counts = [a + b for a, b in zip(total.counts, method.seconds.counts, strict=True)]
        total.sum += method.seconds.sum
    return total


def _by_version(sources: Sequence[Counters]) -> Family:
    """Count the calls by type (unary or stream) and by the API version in their metadata."""
    found: defaultdict[tuple[str, str], int] = defaultdict(int)
    found["unary", "unknown"] = found["stream", "unknown"] = 0
    for source in sources:
        for path, versions in source.methods.items():
            kind = "stream" if path in STREAMS else "unary"
            for version, method in versions.items():
                found[kind, version] += method.started
    return counters(
        "etcd_server_client_requests_total",
        "Calls of clients by kind and API version.",
        (
            (labels(type=kind, client_api_version=version), count)
            for (kind, version), count in found.items()
        ),
    )


@cache
def _labels(path: str) -> Labels:
    return labels(**_names(path))


def _names(path: str) -> dict[str, str]:
    service, _, method = path[1:].partition("/")
    kind = STREAMS.get(path, "unary")
    return {"grpc_method": method, "grpc_service": service, "grpc_type": kind}
