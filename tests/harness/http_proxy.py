"""An HTTP proxy on loopback that leads every CONNECT to one port, or fails in a chosen way."""

import contextlib
import http.client
import select
import socket
import socketserver
import threading
from collections.abc import Iterator

OPENED = b"HTTP/1.0 200 OK\r\n\r\n"
#: What the proxy sends, and whether it keeps the connection open afterwards.
FAULTS = {
    **{str(code): (b"HTTP/1.1 %d No\r\n\r\n" % code, True) for code in (403, 407, 502, 503)},
    "closed": (b"", False),
    "silence": (b"", True),
    "no HTTP": (b"SSH-2.0\r\n\r\n", True),
    "endless head": (b"HTTP/1.1 200 " + b"x" * 100_000, True),
    "closed tunnel": (OPENED, False),
    "silent tunnel": (OPENED, True),
}


class HttpProxy(socketserver.ThreadingTCPServer):
    """`fault` is a key of FAULTS, for new tunnels; a reply that contains `loses` cuts one."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.port = port
        self.fault: str | None = None
        self.loses = b""
        self.targets: list[str] = []
        self.logins: list[str | None] = []
        self.accepted: list[socket.socket] = []

    def get_request(self) -> tuple[socket.socket, object]:
        connection, address = super().get_request()
        self.accepted.append(connection)
        return connection, address

    def cut(self) -> None:
        """End all connections."""
        for connection in self.accepted:
            with contextlib.suppress(OSError):  # closed already
                connection.shutdown(socket.SHUT_RDWR)


class _Tunnel(socketserver.StreamRequestHandler):
    server: HttpProxy

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            words = self.rfile.readline().decode().split()
            if words[:1] != ["CONNECT"]:
                return
            self.server.targets.append(words[1])
            self.server.logins.append(http.client.parse_headers(self.rfile)["Proxy-Authorization"])
            if fault := self.server.fault:
                answer, stays = FAULTS[fault]
                self.wfile.write(answer)
                if stays:
                    self.rfile.read()
            else:
                self._relay()

    def _relay(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.port)) as far:
            self.wfile.write(OPENED)
            other = {far: self.request, self.request: far}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                if ready is far and self.server.loses and self.server.loses in data:
                    return
                other[ready].sendall(data)


@contextlib.contextmanager
def http_proxy(port: int) -> Iterator[HttpProxy]:
    """A running proxy; at the end it closes all its connections."""
    with HttpProxy(port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
            proxy.cut()
