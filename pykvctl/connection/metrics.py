"""Reads a member's /metrics and other HTTP pages, for values that the gRPC API does not have."""

import json
import re
from base64 import b64encode
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import unquote, urlsplit

from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.tls import tls_settings
from pykvctl.connection.transport import uses_tls
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.wire.proxy import URL_PATTERN, Router
from pykvd.common.sockets.dialling import accepts_connections
from pykvd.common.sockets.racing import connect_tcp
from pykvd.common.sockets.unix_sockets import connect_unix
from pykvd.doctor.listeners import Listeners
from pykvd.doctor.samples import Samples
from pykvd.doctor.windows import Snapshots


def parse_metrics(text: str) -> dict[str, float]:
    """The sum of each metric over its labels, from the Prometheus text format."""
    return Samples(text).sums()


def read_health(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> dict[str, object]:
    """Return the parsed JSON of `/health?verbose`; empty if it cannot be read."""
    try:
        response = json.loads(http_get(endpoint, flags, timeout_s, "/health?verbose")[1])
    except ValueError:
        return {}
    return response if isinstance(response, dict) and "health" in response else {}


def read_history(
    endpoint: Endpoint, flags: GlobalFlags, timeout_s: float, window_s: float
) -> Snapshots:
    """The snapshots of `/metrics/history`; empty if they cannot be read."""
    _, page = http_get(endpoint, flags, timeout_s, f"/metrics/history?window={window_s}")
    try:
        return [(float(age), str(text)) for age, text in json.loads(page)]
    except (ValueError, TypeError):
        return []


def read_listeners(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> Listeners:
    """The member's `/doctor/listeners`; empty if they cannot be read."""
    _, page = http_get(endpoint, flags, timeout_s, "/doctor/listeners")
    try:
        return Listeners.from_json(json.loads(page))
    except ValueError:
        return Listeners()


def is_listening(endpoint: Endpoint, flags: GlobalFlags, timeout_s: float) -> bool:
    """Whether an endpoint's port accepts a direct connection; False if only a proxy is allowed."""
    address = endpoint.locate()
    if "" not in _routes(endpoint, flags):
        return False
    return accepts_connections(address.path or (address.host, address.port), timeout_s)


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
    """Return the HTTP status and text of a page on the client port; status 0 on failure."""
    routes = _routes(endpoint, flags)
    for proxy in routes:
        with (
            suppress(OSError, ValueError, HTTPException),
            closing(_connect(endpoint, flags, proxy, timeout_s / len(routes))) as connection,
        ):
            connection.request("GET", path)
            connection.sock.settimeout(timeout_s)
            response = connection.getresponse()
            return response.status, response.read().decode("utf-8", "replace")
    return 0, ""


def _routes(endpoint: Endpoint, flags: GlobalFlags) -> list[str]:
    """Return the valid proxy URLs for an endpoint, with "" for a direct connection.

    The command's gRPC calls warn of the invalid ones.
    """
    # Ignore a malformed address here; it fails later, when it is dialled.
    with suppress(ValueError):
        routes = Router(flags.proxy).routes(endpoint.locate())
        return [url for url in routes if not url or re.fullmatch(URL_PATTERN, url)]
    return [""]


def _connect(endpoint: Endpoint, flags: GlobalFlags, url: str, timeout_s: float) -> HTTPConnection:
    address = endpoint.locate()
    context = tls_settings(flags).context if uses_tls(endpoint, flags) else None
    if context:
        context.set_alpn_protocols(["http/1.1"])
    if address.path:
        local = HTTPConnection("localhost", timeout=timeout_s)
        with connect_unix(address.path, timeout_s) as sock:
            local.sock = (
                context.wrap_socket(sock, server_hostname="localhost") if context else sock.dup()
            )
        return local
    proxy = urlsplit(url)
    host, port = (
        (proxy.hostname, proxy.port or 80) if proxy.hostname else (address.host, address.port)
    )
    connection = HTTPConnection(host, port, timeout_s)
    if context:
        connection = HTTPSConnection(host, port, timeout=timeout_s, context=context)
    vars(connection)["_create_connection"] = lambda *_: connect_tcp(host, port, timeout_s)
    if proxy.hostname:
        login = b64encode(unquote(f"{proxy.username}:{proxy.password or ''}").encode()).decode()
        headers = {"Proxy-Authorization": f"Basic {login}"} if proxy.username else {}
        connection.set_tunnel(address.host, address.port, headers)
    return connection
