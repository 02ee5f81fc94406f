"""queue metrics: print or serve the figures of queues and schedules, for Prometheus."""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer

from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks import services
from pykvctl.tasks.queue_metrics import read_metrics
from pykvctl.terminal.interrupts import recording
from pykvd.common.exposition import CONTENT_TYPE
from pykvd.common.files.oserrors import reason
from pykvd.common.flags.values import STRING
from pykvd.common.sockets.hostport import join_host_port, split_host_port


@command(
    "metrics",
    usage="metrics [options] <prefix>...",
    short_help="Prints or serves the metrics of queues and schedules, for Prometheus",
    help="Each reading scans the names of all keys under the prefixes, so keep them narrow.",
)
@flag("--listen", type=STRING, default=None, help="Serve /metrics at HOST:PORT, without a login")
def metrics(session: Session, args: list[str], listen: str | None) -> None:
    """Print the metrics once, or serve them until a signal."""
    if not args:
        raise BadArgumentsError("queue metrics needs a prefix, such as queues/")
    address = None if listen is None else _address(listen)
    read = partial(read_metrics, session, list(map(os.fsencode, args)))
    with services.connected(session):
        # A server reads once too, so that a missing permission shows at its start.
        text = read()
        if address:
            _serve(session, address, read)
        else:
            session.streams.write(text)


def _address(listen: str) -> tuple[str, int]:
    try:
        host, port = split_host_port(listen)
    except ValueError:
        host = ""
    # The port has no login, so only the user can choose to open it to other hosts.
    if not host:
        raise BadArgumentsError("--listen takes HOST:PORT, such as 127.0.0.1:9379 or 0.0.0.0:9379")
    return host, port


def _serve(session: Session, address: tuple[str, int], read: Callable[[], bytes]) -> None:
    try:
        server = _Server(session, address, read)
    except OSError as error:
        raise CommandError(
            f"cannot listen on {join_host_port(*address)}: {reason(error)}"
        ) from None
    with server, recording(services.ENDING) as signals:
        place = join_host_port(address[0], server.socket.getsockname()[1])
        session.streams.error_line(f"Serving http://{place}/metrics")
        while not signals:
            server.handle_request()


class _Server(TCPServer):
    """Answers one scrape at a time, which bounds the load that its port can put on the store."""

    allow_reuse_address = True
    timeout = services.IDLE_POLL_S

    def __init__(
        self, session: Session, address: tuple[str, int], read: Callable[[], bytes]
    ) -> None:
        self.session = session
        self.read = read
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, _Scrape)


class _Scrape(BaseHTTPRequestHandler):
    """One request. A failed read is a failed scrape, because old figures would hide the outage."""

    server: _Server
    #: Seconds for which a silent client may keep the next one waiting.
    timeout = 2

    def handle(self) -> None:
        """Answer the request, unless its client has gone, as Prometheus does after its timeout."""
        with suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        """Send the metrics."""
        if self.path.partition("?")[0] != "/metrics":
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        try:
            body = self.server.read()
        except (RequestError, CommandError) as error:
            # Only the log gets the reason, which may name servers and users.
            self.server.session.warn(f"a scrape has failed: {error}")
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
            return
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", CONTENT_TYPE)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - as in the base class
        """Log no requests."""
