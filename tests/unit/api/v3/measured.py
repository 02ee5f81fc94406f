"""A member whose work for each request is counted."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from pykvd.api.v3.services import make_services
from pykvd.common.etcd.errors import Code
from pykvd.config import Config
from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.server.wiring import make_space
from pykvd.store.apply.commands import Command
from tests.simulation.simulator.call import ClientCall
from tests.unit.cluster.node.running import CONFIG

if TYPE_CHECKING:
    from pathlib import Path

    from google.protobuf.message import Message

    from pykvd.cluster.node.node import Node


QUIET = CONFIG._replace(heartbeat_interval=5.0, election_timeout=50.0)
HELD = 10**6
SECOND = 10**9


class Asked(ClientCall):
    """A call or stream; `ended` when it is over, or has `answers` messages."""

    def __init__(self, token: str, answers: int) -> None:
        super().__init__(self._over, token)
        self.ended = asyncio.Event()
        self.messages: list[bytes] = []
        self.error = ""
        self._answers = answers

    def _over(self, code: int, text: str, message: bytes) -> None:
        self.messages.append(message)
        self.error = text if code != Code.OK else ""
        self.ended.set()

    def send(self, message: bytes) -> None:
        self.messages.append(message)
        if len(self.messages) == self._answers:
            self.ended.set()

    def finish(self, code: int = 0, message: str = "") -> None:
        self._over(code, message, b"")


class Member:
    """A member on which there are `size` of everything."""

    def __init__(self, node: Node, directory: Path, size: int) -> None:
        self.node, self.size, self.token = node, size, ""
        config = Config(max_txn_ops=10_000, bcrypt_cost=4)
        self.services = make_services(node, config, directory, make_space(node, 0))
        apply = node.applier.apply
        for number in range(size):
            lease, name = number + 1, f"{number:06}"
            apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=600))
            apply(Command.USER_ADD, rpc.AuthUserAddRequest(name=name, hashedPassword="eA=="))
            apply(Command.ROLE_ADD, rpc.AuthRoleAddRequest(name=name))
            node.applier.auth.grant_permission(
                "000000", auth_pb2.Permission(permType="READ", key=name.encode())
            )
            node.applier.auth.grant_role("000000", name)
        apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=HELD, TTL=600))
        for folder in (b"a/", b"changed", b"deleted/", b"candidates/", b"held/"):
            for number in range(size):
                key = folder + b"%06d" % number * (folder != b"changed")
                lease = HELD if folder == b"held/" else 0
                apply(Command.PUT, rpc.PutRequest(key=key, value=b"v", lease=lease))
                node.applier.revision_times.note(node.store.revision * SECOND, node.store.revision)
        gone = rpc.DeleteRangeRequest(key=b"deleted/", range_end=b"deleted0")
        apply(Command.DELETE_RANGE, gone)

    async def ask(self, path: str, requests: list[Message], answers: int = 0) -> Asked:
        """Call a method; a stream may answer for ever, hence `answers`."""
        call = Asked(self.token, answers)
        if path in self.services.streams:
            receiver = self.services.streams[path](call)
            for request in requests:
                receiver.message_received(request.SerializeToString())
            if not answers:
                receiver.half_closed()
        else:
            (request,) = requests
            reply = self.services.unary[path](call, request.SerializeToString())
            if reply is not None:
                call.reply(reply)
        async with asyncio.timeout(20):
            await call.ended.wait()
        if path in self.services.streams:
            receiver.closed()
        return call

    def enveloped(self, request: Message, leases: int = 0) -> WriteRequest:
        """A write with an identity, and with so many new leases."""
        return WriteRequest(
            epoch=self.node.applier.cluster.epoch,
            writer=bytes(16),
            sequence=self.node.applier.receipts.count + 1,
            request=request.SerializeToString(),
            leases=[{"ID": -1 - each, "TTL": 600} for each in range(leases)],
        )

    def candidate(self, key: bytes, lease: int) -> dict[str, Any]:
        """The LeaderKey of a campaign that was won."""
        found = self.node.store.index.find(key)
        assert found
        name = key.rpartition(b"/")[0]
        return {"name": name, "key": key, "rev": found[1], "lease": lease}


KV, LEASE, CLUSTER = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Cluster/"
MAINTENANCE, AUTH = "/etcdserverpb.Maintenance/", "/etcdserverpb.Auth/"
TIMELINE, OVERVIEW = "/pykvdpb.Timeline/", "/pykvdpb.Overview/"
