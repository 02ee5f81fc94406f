"""Rebuilds etcd's v2 store from its saved JSON and its log, with the planner of pykvd's v2 API.

Changes of the membership are replayed too, because they use up indexes.
"""

import json
import posixpath
import re
from collections import deque
from contextlib import suppress
from datetime import UTC, datetime
from heapq import heappop, heappush
from itertools import count
from typing import Any

from pykvd.api.v2.changes import KeyRequest, Planner, V2Event
from pykvd.api.v2.errors import V2Error
from pykvd.api.v2.nodes import Expiry, Node, Tree, clean, to_text
from pykvd.api.v2.watches import CAPACITY
from pykvd.pb.etcd_files_pb2 import ConfChange, V2Request

CLUSTER = "/0"
KEYS = "/1"
AUTH = "/2"
_MEMBERS = "/0/members"
_REMOVED = "/0/removed_members"
_VERSION = "/0/version"
_SECOND = 10**9
_FRACTION = re.compile(r"\.(\d+)")


class V2Replay:
    """A copy of etcd's v2 store in memory, to which the entries of etcd's log are applied.

    `now` is the time of day, in seconds, from which TTLs are counted. The `lease` of a node with a
    TTL is a serial number, and its deadline is a time of day.
    """

    def __init__(self, saved: dict[str, Any] | None, now: float) -> None:
        self.tree = Tree()
        self.history: deque[V2Event] = deque(maxlen=CAPACITY)
        #: Whether an entry of etcd's log has carried the wall-clock time since the first v2 key
        #: with a TTL appeared. Only then do all members compute the same remaining TTLs.
        self.has_time = False
        self._now = now
        self._serials = count(1)
        self._expirations: list[tuple[int, int]] = []
        for path in (CLUSTER, KEYS):
            self.tree.put(Node(path, "", 0, 0, {}))
        if saved:
            self._load(saved)

    def apply(self, change: V2Request | ConfChange) -> None:
        """Apply a log entry; one that etcd refused changes nothing."""
        with suppress(V2Error):
            if isinstance(change, ConfChange):
                self._change_member(change)
            elif change.method == b"SYNC":
                self._expire(change.time)
            elif change.method != b"QGET":
                request = _key_request(change)
                if not self._is_refused(request):
                    self._change(request, change.expiration)

    def _load(self, saved: dict[str, Any]) -> None:
        waiting = [saved["Root"]]
        while waiting:
            fields = waiting.pop()
            children = fields["Children"]
            node = Node(
                fields["Path"],
                fields["Value"],
                fields["CreatedIndex"],
                fields["ModifiedIndex"],
                None if children is None else {},
            )
            node.lease, node.expiry = self._expiring(_nanoseconds(fields["ExpireTime"]))
            self.tree.put(node)
            waiting += (children or {}).values()
        self.tree.index = saved["CurrentIndex"]
        events = [
            V2Event(each["action"], each["node"], each.get("prevNode"), each.get("refresh", False))
            for each in saved["WatcherHub"]["EventHistory"]["Queue"]["Events"]
            if each
        ]
        self.history.extend(sorted(events, key=lambda event: event.index))

    def _is_refused(self, request: KeyRequest) -> bool:
        """Whether etcd refused a logged v2 request that pykvd's own v2 API would accept."""
        if request.path in (CLUSTER, KEYS):
            return not request.in_order
        if request.path.startswith(f"{_MEMBERS}/"):
            # A member that was removed may still publish its attributes. etcd refuses that write,
            # so it uses up no index.
            return self.tree.get(posixpath.dirname(request.path)) is None
        node = self.tree.get(request.path)
        version = self.tree.get(_VERSION)
        # etcd 3.5 cannot update the TTL of a directory.
        is_3_5 = version is not None and version.value.startswith("3.5.")
        return is_3_5 and request.action == "update" and node is not None and node.is_dir

    def _change(self, request: KeyRequest, expiration: int = 0) -> None:
        if expiration and not self.tree.leased:
            self.has_time = False
        change = Planner(self.tree, self._now, *self._expiring(expiration)).plan(request)
        for node in change.puts:
            self.tree.put(node)
        if change.removed:
            self.tree.remove(change.removed)
        self.tree.index = change.event.index
        self.history.append(change.event)

    def _expiring(self, expiration: int) -> tuple[int, Expiry | None]:
        """Register a v2 node's expiry time in nanoseconds; returns its serial number and expiry."""
        if expiration <= 0:
            return 0, None
        serial = next(self._serials)
        heappush(self._expirations, (expiration, serial))
        return serial, Expiry(expiration / _SECOND, _stamp(expiration))

    def _expire(self, time: int) -> None:
        self.has_time = True
        while self._expirations and self._expirations[0][0] <= time:
            _, serial = heappop(self._expirations)
            if serial in self.tree.leased:
                self._change(KeyRequest("expire", "", lease=serial))

    def _change_member(self, change: ConfChange) -> None:
        path, removed = (f"{each}/{change.member_id:x}" for each in (_MEMBERS, _REMOVED))
        if self.tree.get(removed):
            return
        if change.type == ConfChange.REMOVE:
            self._change(KeyRequest("delete", path, recursive=True))
            self._change(KeyRequest("create", removed))
            return
        path += "/raftAttributes"
        wanted = json.loads(change.context)
        others = self._members()
        known = others.pop(path, {})
        if wanted.get("isPromote"):
            if known.pop("isLearner", False):
                self._change(KeyRequest("update", path, json.dumps(known)))
        elif any(url in each["peerURLs"] for url in wanted["peerURLs"] for each in others.values()):
            return
        elif change.type == ConfChange.UPDATE:
            known["peerURLs"] = wanted["peerURLs"]
            self._change(KeyRequest("update", path, json.dumps(known)))
        elif not any(wanted.get("isLearner") and each.get("isLearner") for each in others.values()):
            self._change(KeyRequest("create", path, json.dumps(wanted)))

    def _members(self) -> dict[str, Any]:
        """The Raft attributes of each member in etcd's v2 store, by their path."""
        members = self.tree.get(_MEMBERS)
        return {
            node.path: json.loads(node.value)
            for node in (members.below() if members else ())
            if node.path.endswith("/raftAttributes")
        }


def _key_request(request: V2Request) -> KeyRequest:
    compares = bool(request.prev_index or request.prev_value)
    if request.method == b"DELETE":
        action = "compareAndDelete" if compares else "delete"
    elif request.method == b"POST" or (request.HasField("prev_exist") and not request.prev_exist):
        action = "create"
    elif compares:
        action = "compareAndSwap"
    else:
        action = "update" if request.prev_exist else "set"
    return KeyRequest(
        action,
        clean(to_text(request.path)),
        to_text(request.value),
        is_dir=request.dir,
        recursive=request.recursive,
        in_order=request.method == b"POST",
        refresh=request.refresh and action != "create",
        previous_value=to_text(request.prev_value),
        previous_index=request.prev_index,
    )


def _nanoseconds(stamp: str) -> int:
    """Parse a time in Go's format; negative for Go's zero time."""
    fraction = _FRACTION.search(stamp)
    whole = int(datetime.fromisoformat(_FRACTION.sub("", stamp)).timestamp())
    return whole * _SECOND + (int(fraction[1].ljust(9, "0")) if fraction else 0)


def _stamp(nanoseconds: int) -> str:
    whole, rest = divmod(nanoseconds, _SECOND)
    fraction = f".{rest:09}".rstrip("0").rstrip(".")
    return f"{datetime.fromtimestamp(whole, UTC):%Y-%m-%dT%H:%M:%S}{fraction}Z"
