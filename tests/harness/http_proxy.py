"""An HTTP proxy on loopback that leads every CONNECT to one port, or fails in a chosen way."""

import contextlib
import http.client
import socket
from collections.abc import Iterator

from tests.harness.listener import forward, listening, shut_down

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


class HttpProxy:
    """`fault` is a key of FAULTS, for new tunnels; the next reply with `loses` cuts one."""

    def __init__(self, port: int) -> None:
        self.address = ""
        self.port = port
        self.fault: str | None = None
        self.loses = b""
        self.targets: list[str] = []
        self.logins: list[str | None] = []
        self.accepted: list[socket.socket] = []

    def cut(self) -> None:
        """End all connections."""
        shut_down(*self.accepted)

    def serve(self, client: socket.socket) -> None:
        self.accepted.append(client)
        with client.makefile("rb") as request:
            words = request.readline().decode().split()
            if words[:1] != ["CONNECT"]:
                return
            self.targets.append(words[1])
            self.logins.append(http.client.parse_headers(request)["Proxy-Authorization"])
            if fault := self.fault:
                answer, stays = FAULTS[fault]
                client.sendall(answer)
                if stays:
                    request.read()
            else:
                client.sendall(OPENED)
                forward(client, self.port, answers=self._unless_lost)

    def _unless_lost(self, data: bytes) -> bytes:
        if self.loses and self.loses in data:
            self.loses = b""
            raise ConnectionError
        return data


@contextlib.contextmanager
def http_proxy(port: int) -> Iterator[HttpProxy]:
    proxy = HttpProxy(port)
    with listening(proxy.serve) as own:
        proxy.address = f"127.0.0.1:{own}"
        yield proxy
