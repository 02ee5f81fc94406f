"""Requests for the v2 API, and what two servers may answer differently."""

import contextlib
import http.client
import json
import re
from typing import Any, NamedTuple, Self

from tests.harness import Server

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
JSON = {"Content-Type": "application/json"}
STAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z")


class Answer(NamedTuple):
    status: int
    index: str
    text: str

    @property
    def fields(self) -> Any:
        return json.loads(self.text)


def ask(
    server: Server, method: str, path: str, body: str = "", headers: dict[str, str] | None = None
) -> Answer:
    """One request on a connection of its own; a watch that finds nothing is given up."""
    connection = http.client.HTTPConnection(server.endpoint, timeout=20)
    try:
        connection.request(method, path, body or None, FORM if headers is None else headers)
        socket = connection.sock
        response = connection.getresponse()
        socket.settimeout(0.5 if "wait=true" in path else 20)
        try:
            text = response.read().decode()
        except TimeoutError:
            text = "waits"
        return Answer(response.status, response.getheader("X-Etcd-Index", ""), text)
    finally:
        connection.close()


def wait_for_expiry(server: Server) -> None:
    """Let a key of one second expire, which takes two indexes: time for unwanted writes."""
    index = ask(server, "PUT", "/v2/keys/brief?ttl=1").index
    with Watch(server, f"/v2/keys/brief?wait=true&waitIndex={int(index) + 1}") as watch:
        assert '"expire"' in watch.line()


def comparable(answer: Answer, *, in_order: bool = False) -> Answer:
    """Without times of day; nodes that were not sorted come in any order."""
    text = STAMP.sub("T", answer.text)
    if text.startswith("{"):
        text = json.dumps(json.loads(text) if in_order else _ordered(json.loads(text)))
    return answer._replace(text=text)


def _ordered(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _ordered(each) for name, each in value.items()}
    if isinstance(value, list):
        return sorted(map(_ordered, value), key=json.dumps)
    return value


class Watch:
    """A request whose answer comes in lines."""

    def __init__(self, server: Server, path: str) -> None:
        self._connection = http.client.HTTPConnection(server.endpoint, timeout=20)
        self._connection.request("GET", path)
        self._socket = self._connection.sock
        self._response = self._connection.getresponse()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def line(self) -> str:
        """The next event; empty after the last."""
        return STAMP.sub("T", self._response.readline().decode())

    def rest(self) -> list[str]:
        """Every event that has arrived."""
        self._socket.settimeout(0.2)
        lines = []
        with contextlib.suppress(TimeoutError):
            while line := self.line():
                lines.append(line)
        return lines

    def close(self) -> None:
        """Hang up."""
        self._response.close()
        self._connection.close()
