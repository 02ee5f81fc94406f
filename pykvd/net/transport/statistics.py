"""Counters of a server."""

from typing import NamedTuple

from pykvd.common.histogram import Histogram
from pykvd.common.status import Code
from pykvd.net.transport.client_certificates import ClientCertificates

#: The most client API versions that get counters of their own. The limit bounds memory, because
#: clients may send any text as their version.
MAX_CLIENT_VERSIONS = 16
#: The bucket bounds, in seconds, of the histogram of call durations; Prometheus clients' defaults.
CALL_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
#: The name of the gRPC metadata field in which clients send their API version.
CLIENT_VERSION = "client-api-version"


class MethodCounters:
    """Calls of one method by clients of one version."""

    __slots__ = ("failed", "ok", "received", "seconds", "sent", "started")

    def __init__(self) -> None:
        self.started = 0
        self.ok = 0
        self.failed: dict[int, int] = {}
        """Calls that ended with another status, by code."""
        self.received = 0
        """Messages from the client; counted for streams only, a unary call has one."""
        self.sent = 0
        """Messages to the client; counted for streams only, a unary call that is OK has one."""
        self.seconds = Histogram(CALL_BOUNDS)
        """The duration of calls, if they are timed."""

    def ended(self, code: int) -> None:
        """Count the end of a call."""
        if code == Code.OK:
            self.ok += 1
        else:
            self.failed[code] = self.failed.get(code, 0) + 1


class Counters:
    """Totals of all connections of a server, which only grow, and its clients' certificates."""

    __slots__ = (
        "bytes_received",
        "bytes_sent",
        "calls",
        "certificates",
        "connections_accepted",
        "connections_refused",
        "cutoffs",
        "log_lines_dropped",
        "methods",
    )

    def __init__(self) -> None:
        self.connections_accepted = 0
        self.connections_refused = 0
        self.calls = 0
        self.bytes_received = 0
        self.bytes_sent = 0
        self.certificates = ClientCertificates()
        self.cutoffs: dict[str, int] = {}
        """Connections of the process that a limit has ended, by limit."""
        self.log_lines_dropped = 0
        """Log lines that were dropped; only worker processes set this counter."""
        self.methods: dict[str, dict[str, MethodCounters]] = {}
        """By path, then by version of the client API."""

    def copy_from(self, other: "Counters") -> None:
        """Take over the totals that another process has sent."""
        self.connections_accepted = other.connections_accepted
        self.connections_refused = other.connections_refused
        self.calls = other.calls
        self.bytes_received = other.bytes_received
        self.bytes_sent = other.bytes_sent
        self.cutoffs.update(other.cutoffs)
        self.certificates = other.certificates
        self.log_lines_dropped = other.log_lines_dropped
        self.methods = other.methods

    def of_method(self, path: str, version: str = "unknown") -> MethodCounters:
        """Return a method's counters for a client version; surplus versions count as `unknown`."""
        versions = self.methods.setdefault(path, {})
        found = versions.get(version)
        if found is None:
            if len(versions) >= MAX_CLIENT_VERSIONS:
                return self.of_method(path)
            found = versions[version] = MethodCounters()
        return found


class Statistics(NamedTuple):
    """A snapshot of a server's counters: open connections and streams, then lifetime totals."""

    connections: int
    streams_open: int
    connections_accepted: int
    connections_refused: int
    calls: int
    bytes_received: int
    bytes_sent: int
