"""Counting which reads reach the server, and which come from the client's memory."""

import re
from pathlib import Path

from tests.integration.daemon.processes import http_get


def ranges(path):
    """How many reads the server has got."""
    metrics = http_get(path, "/metrics")
    found = re.search(r'(?m)^grpc_server_started_total\{.*"Range".* (\d+)$', metrics)
    return int(found[1]) if found else 0


def requests_for(db, key, **options):
    """How many of three further reads of a key reach the server."""
    path = Path(db.endpoints[0].removeprefix("unix://")).parents[1]
    first = db.get(key, **options)
    before = ranges(path)
    assert [db.get(key, **options) for _ in range(3)] == [first] * 3
    return ranges(path) - before


def remember(db, key):
    """Read a key until its answer comes from memory; the first read may find a new server."""
    db.get(key)
    assert requests_for(db, key) == 0
    return db.get(key)
