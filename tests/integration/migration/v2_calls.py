"""Calls to the v2 HTTP API."""

import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from tests.harness import Server


def call(server: Server, method: str, path: str, body: str = "", user: str = "") -> tuple[int, Any]:
    """The store's index and the JSON answer."""
    kind = "json" if body.startswith("{") else "x-www-form-urlencoded"
    headers = {"Content-Type": f"application/{kind}"}
    if user:
        headers["Authorization"] = f"Basic {b64encode(user.encode()).decode()}"
    with closing(HTTPConnection(server.endpoint, timeout=60)) as connection:
        connection.request(method, f"/v2/{path}", body, headers)
        answer = connection.getresponse()
        return int(answer.getheader("X-Etcd-Index", 0)), json.loads(answer.read() or "null")
