"""A watch through the JSON gateway."""

import json
from typing import Any

from tests.harness import Server
from tests.integration.http.serving import Connection


class Watching:
    """A stream of the gateway, read a line at a time."""

    def __init__(self, server: Server, path: str, *requests: object) -> None:
        self._connection = Connection(server.endpoint)
        body = "\n".join(map(json.dumps, requests)).encode()
        head = f"POST {path} HTTP/1.1\r\nHost: h\r\nContent-Length: {len(body)}\r\n\r\n"
        self._connection.send(head.encode() + body)
        self.head = b""

    def next(self) -> Any:
        """The next message; the head of the answer comes with the first."""
        if not self.head:
            while not self.head.endswith(b"\r\n\r\n"):
                self.head += self._connection.line()
        size = int(self._connection.line(), 16)
        if not size:
            return None
        line = self._connection.line()
        assert len(line) == size
        assert line.endswith(b"\n")
        assert self._connection.line() == b"\r\n"
        return json.loads(line)

    def close(self) -> None:
        self._connection.close()
