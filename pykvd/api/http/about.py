"""`/version`, `/metrics`, `/debug/vars` and the description of the gateway."""

from __future__ import annotations

import gc
import gzip
import json
import resource
import sys
import threading
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from pykvd.api.gateway.openapi import document
from pykvd.api.metrics import CONTENT_TYPE
from pykvd.common.version import API_VERSION, STORAGE_VERSION, VERSION
from pykvd.net.http import Exchange, Handler, Response
from pykvd.net.http.message import JSON, Headers, method_not_allowed, takes_gzip

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.raft import RawNode

_CLUSTER_VERSION: Final = API_VERSION.rpartition(".")[0] + ".0"
_GZIP_LEVEL: Final = 1
_STATES: Final = {
    "FOLLOWER": "StateFollower",
    "CANDIDATE": "StateCandidate",
    "PRE_CANDIDATE": "StatePreCandidate",
    "LEADER": "StateLeader",
}


def get_only(response: Callable[[Exchange], Response]) -> Handler:
    """Return a handler that responds to GET at once and refuses every other method."""

    def handle(exchange: Exchange) -> None:
        if exchange.head.method == "GET":
            exchange.respond(response(exchange))
        else:
            exchange.respond(method_not_allowed("GET"))

    return handle


def version(_exchange: Exchange) -> Response:
    """The versions that etcd reports, and pykvd's own."""
    versions = {
        "etcdserver": API_VERSION,
        "etcdcluster": _CLUSTER_VERSION,
        "storage": STORAGE_VERSION,
        "pykvd": VERSION,
    }
    return _json(versions)


def metrics(render: Callable[[Exchange], bytes]) -> Handler:
    """Return the handler of `/metrics`, which compresses if the client accepts that.

    Any HTTP method is allowed, as in etcd.
    """

    def handle(exchange: Exchange) -> None:
        body = render(exchange)
        headers: Headers = (("Content-Type", CONTENT_TYPE), ("Vary", "Accept-Encoding"))
        if takes_gzip(exchange.head.headers.get("accept-encoding", "")):
            body = gzip.compress(body, _GZIP_LEVEL, mtime=0)
            headers += (("Content-Encoding", "gzip"),)
        exchange.respond(Response(200, headers, body))

    return handle


def program_name() -> str:
    """The name of this program. Its arguments may hold secrets, so no page shows them."""
    return Path(sys.argv[0]).name if sys.argv else ""


def variables(raft: RawNode) -> Callable[[Exchange], Response]:
    """The variables that Go programs publish with expvar, one per line, in alphabetical order.

    `memstats` has those of Go's names that have an equivalent here.
    """

    def answer(_exchange: Exchange) -> Response:
        values = {
            "cmdline": [program_name()],
            "file_descriptor_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            "memstats": _memory(),
            "raft.status": _raft_status(raft),
        }
        lines = ",\n".join(f'"{name}": {json.dumps(value)}' for name, value in values.items())
        headers = (("Content-Type", "application/json; charset=utf-8"),)
        return Response(200, headers, f"{{\n{lines}\n}}\n".encode())

    return answer


def _memory() -> dict[str, int]:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return {
        "HeapObjects": sys.getallocatedblocks(),
        "MaxResidentKilobytes": usage.ru_maxrss,
        "NumGC": sum(generation["collections"] for generation in gc.get_stats()),
        "NumThread": threading.active_count(),
    }


def _raft_status(raft: RawNode) -> dict[str, object]:
    status = raft.status()
    return {
        "id": f"{status.id:x}",
        "term": status.term,
        "vote": f"{status.vote:x}",
        "commit": status.commit,
        "lead": f"{status.leader:x}",
        "raftState": _STATES[status.role.name],
        "applied": status.applied,
        "progress": {
            f"{member:x}": {
                "match": progress.match,
                "next": progress.next,
                "state": f"State{progress.state.name.capitalize()}",
            }
            for member, progress in status.progress.items()
        },
        "leadtransferee": f"{status.transferee:x}",
    }


def openapi(_exchange: Exchange) -> Response:
    """The OpenAPI description of the gateway."""
    return Response(200, (("Content-Type", JSON),), _openapi_text())


@cache
def _openapi_text() -> bytes:
    return document().encode()


def _json(value: object) -> Response:
    body = json.dumps(value, separators=(",", ":")).encode()
    return Response(200, (("Content-Type", JSON),), body)
