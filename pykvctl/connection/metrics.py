"""Reads a member's /metrics and other HTTP pages, for values that the gRPC API does not have."""

import json
import socket
import ssl
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from pykvctl.connection.endpoints import Endpoint
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.wire.tls import verifying_context
from pykvd.doctor.samples import Samples


def parse_metrics(text: str) -> dict[str, float]:
    """The sum of each metric over its labels, from the Prometheus text format."""
    return Samples(text).sums()


def read_health(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> dict[str, object]:
    """The answer of `/health?verbose`; empty if it cannot be read."""
    try:
        answer = json.loads(http_get(endpoint, flags, timeout_s, "/health?verbose")[1])
    except ValueError:
        return {}
    return answer if isinstance(answer, dict) and "health" in answer else {}


def read_metrics(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> dict[str, float]:
    """The sum of each metric of an endpoint; empty if they cannot be read."""
    return parse_metrics(fetch_metrics(endpoint, flags, timeout_s))


def fetch_metrics(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> str:
    """Read /metrics from the client port; empty if that is not possible."""
    status, text = http_get(endpoint, flags, timeout_s, "/metrics")
    return text if status == 200 else ""


def http_get(
    endpoint: Endpoint, flags: GlobalFlags, timeout_s: float, path: str
) -> tuple[int, str]:
    """Status and text of a page of the client port; 0 if there is no answer."""
    try:
        connection = _connect(endpoint, flags, timeout_s)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode("utf-8", "replace")
        finally:
            connection.close()
    except (OSError, ValueError, HTTPException):
        return 0, ""


def _connect(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> HTTPConnection:
    if endpoint.target.startswith("unix:"):
        path = endpoint.target.removeprefix("unix:")
        plain = HTTPConnection("localhost", timeout=timeout_s)
        plain.sock = socket.socket(socket.AF_UNIX)
        plain.sock.settimeout(timeout_s)
        plain.sock.connect(path)
        return plain
    files = bool(flags.cacert or flags.cert)
    tls = endpoint.tls if endpoint.tls is not None else files or not flags.insecure_transport
    if not tls:
        return HTTPConnection(endpoint.target, timeout=timeout_s)
    context = verifying_context(flags.cacert or None)
    if flags.insecure_skip_tls_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if flags.cert:
        context.load_cert_chain(flags.cert, flags.key)
    return HTTPSConnection(endpoint.target, timeout=timeout_s, context=context)
