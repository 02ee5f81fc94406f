"""A member with auth on, called in the process as `root`, as `user`, or without a login."""

import asyncio
import os
from contextlib import asynccontextmanager, contextmanager
from importlib import import_module
from pkgutil import iter_modules
from unittest import mock

from pykvd import pb
from pykvd.api.v3 import read_scheduler
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.config import Config
from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.member import Server

OK, DENIED, NO_LOGIN = "ok", Failure.PERMISSION_DENIED.text, Failure.USER_EMPTY.text
READ, WRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE
EVERYTHING = [(READ, b"\0", b"\0"), (WRITE, b"\0", b"\0")]

_MODULES = [
    import_module(f"pykvd.pb.{each.name}")
    for each in iter_modules(pb.__path__)
    if each.name.endswith("_pb2")
]
_MESSAGES = {name: kind for module in _MODULES for name, kind in vars(module).items()}
#: All methods of the protos, by names such as `KV.Put`.
METHODS = {
    f"{service.name}.{method.name}": method
    for module in _MODULES
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


def all_but(kind, key):
    """Every permission except one kind for one key."""
    others = [each for each in EVERYTHING if each[0] != kind]
    return [*others, (kind, b"\0", key), (kind, key + b"\0", b"\0")]


class Member:
    def __init__(self, server):
        self.services, self.node = server.in_process, server._node
        self.metadata = {"": {}, "root": {}, "forged": {"token": "forged.1"}}
        self.addresses = server.addresses
        self._granted = []

    def start(self, caller, method, /, **fields):
        """Begin a call; the future gets its first message or its RpcError."""
        about, future = METHODS[method], asyncio.Future()
        path = f"/{about.containing_service.full_name}/{about.name}"
        request = _MESSAGES[about.input_type.name](**fields).SerializeToString()

        def answered(event):
            if not future.done():
                parse = _MESSAGES[about.output_type.name].FromString
                future.set_result(event if isinstance(event, RpcError) else parse(event))

        if about.server_streaming:
            stream = self.services.stream(path, self.metadata[caller], answered)
            self.services.send(stream, request, last=not about.client_streaming)
            future.add_done_callback(lambda _: stream.cancel())
        else:
            self.services.call(path, request, self.metadata[caller], None, answered)
        return future

    def write(self, caller, method, /, request, **fields):
        """The same for a method of `Writes`, as a new writer; `request` may be a message."""
        data = request if isinstance(request, bytes) else request.SerializeToString()
        envelope = {"epoch": self.node.applier.cluster.epoch, "writer": os.urandom(16)}
        return self.start(caller, method, request=data, **envelope | fields)

    async def root(self, method, /, **fields):
        answer = await self.start("root", method, **fields)
        assert verdict(answer) == OK
        return answer

    async def grant(self, permissions):
        """Give `user` these `(kind, key, range_end)`, and no others."""
        for kind, key, end in self._granted:
            await self.root("Auth.RoleRevokePermission", role=f"r{kind}", key=key, range_end=end)
        self._granted = permissions
        for kind, key, end in permissions:
            permission = auth_pb2.Permission(permType=kind, key=key, range_end=end)
            await self.root("Auth.RoleGrantPermission", name=f"r{kind}", perm=permission)


def verdict(answer):
    """OK, or the text of the refusal."""
    if isinstance(answer, rpc.WatchResponse) and answer.canceled:
        return answer.cancel_reason.rpartition("desc = ")[2]
    return answer.message if isinstance(answer, RpcError) else OK


@asynccontextmanager
async def secured(directory, port=None, **options):
    config = Config(listen_peer_urls=(), unsafe_no_fsync=True, bcrypt_cost=4, **options)
    async with Server(config, data_dir=directory, port=port) as server:
        member = Member(server)
        # A role has one kind of permission for a range, so each kind gets a role.
        for name, roles in {"root": ["root"], "user": [f"r{READ}", f"r{WRITE}"]}.items():
            await member.root("Auth.UserAdd", name=name, password="secret")
            for role in roles:
                await member.root("Auth.RoleAdd", name=role)
                await member.root("Auth.UserGrantRole", user=name, role=role)
        await member.root("Auth.AuthEnable")
        for name in ("root", "user"):
            login = await member.root("Auth.Authenticate", name=name, password="secret")
            member.metadata[name] = {"token": login.token}
        yield member


@contextmanager
def paused_reads():
    """Long reads that begin in the block take one step, and go on only after it."""
    is_over = False

    class Pause:
        slice_s = 0

        def begin(self, _):
            pass

        def lasts(self, _):
            return not is_over

    try:
        with mock.patch.object(read_scheduler, "Pause", Pause):
            yield
    finally:
        is_over = True
