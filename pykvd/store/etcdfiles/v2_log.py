"""Reads what etcd builds its v2 store from: a `.snap` file, and the log entries after it.

The v2 store is not in the database. Its tree has the cluster's members below `/0`, the keys of
clients below `/1`, and users and roles below `/2`.
"""

import json
import re
from pathlib import Path
from typing import Any

import google_crc32c
from google.protobuf.message import DecodeError

from pykvd.pb.etcd_files_pb2 import ConfChange, Entry, SnapFile, SnapFileContent, V2Request
from pykvd.store.etcdfiles.log import LogError, LogTail, read_tail

_NAME = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.snap")
_METHODS = frozenset({b"PUT", b"POST", b"DELETE", b"QGET", b"SYNC"})
_NORMAL = 0
_CONF_CHANGE = 1


def read_v2(
    snap: Path, wal: Path, tail: LogTail
) -> tuple[dict[str, Any] | None, list[V2Request | ConfChange]]:
    """Return etcd's last saved v2 store (None if never saved) and the changes logged since.

    The store is parsed JSON; the changes go up to the end of `tail`.

    Raises LogError, OSError.
    """
    files = {
        int(match[1], 16): path for path in snap.iterdir() if (match := _NAME.fullmatch(path.name))
    }
    # Ignore `.snap` files beyond the commit index: they are from snapshots that the member received
    # but did not install.
    index = max((each for each in files if each <= max(tail.commit, tail.start)), default=0)
    log = read_tail(wal, index)
    if log.start != index:
        raise LogError(f"{snap} has no .snap file for entry {log.start}")
    try:
        changes = [change for entry in log.entries if (change := _change_of(entry))]
    except DecodeError as error:
        raise LogError(f"{wal} has an entry that cannot be parsed: {error}") from None
    return _read_store(files[index]) if index else None, changes


def _read_store(path: Path) -> dict[str, Any]:
    try:
        file = SnapFile.FromString(path.read_bytes())
        if file.crc == google_crc32c.value(file.data):
            return dict(json.loads(SnapFileContent.FromString(file.data).v2_store))
    except (DecodeError, ValueError):
        pass
    raise LogError(f"{path} is corrupt")


def _change_of(entry: Entry) -> V2Request | ConfChange | None:
    if entry.type == _CONF_CHANGE:
        return ConfChange.FromString(entry.data)
    if entry.type != _NORMAL:
        return None
    request = V2Request.FromString(entry.data)
    if request.method not in _METHODS:
        # The entry may be a v2 request wrapped in a `Request`, whose field `v2` has the same field
        # number as `V2Request.method`. Unwrap it.
        request = V2Request.FromString(request.method)
    return request if request.method else None
