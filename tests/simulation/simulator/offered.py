"""What one life of a process offers to clients: the real services behind the real guard."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pykvd.api.v3.access import Access
from pykvd.api.v3.auth import AuthService
from pykvd.api.v3.guard import Guard
from pykvd.api.v3.kv import KVService
from pykvd.api.v3.lease import LeaseService
from pykvd.api.v3.maintenance import MaintenanceService
from pykvd.api.v3.prefix_quotas import QuotaService
from pykvd.api.v3.services import Services
from pykvd.api.v3.timeline import TimelineService
from pykvd.api.v3.watch import WatchService
from pykvd.cluster.maintenance.space import SpaceKeeper
from pykvd.cluster.node.space_quota import SpaceQuota
from pykvd.common.errors import Code, RpcError
from pykvd.net.transport.request import OVERDUE
from tests.simulation.simulator.call import InjectedError
from tests.simulation.simulator.operation import METHODS, Method, Operation
from tests.simulation.simulator.passwords import SimulatedPasswords
from tests.simulation.simulator.watch_client import WINDOW_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport import UnaryHandler
    from tests.simulation.simulator.call import ClientCall
    from tests.simulation.simulator.member import Process

PROGRESS_SECONDS = 2.0
"""Seconds between periodic progress notices of a watch."""


class Offered:
    """The services of a node, by path."""

    def __init__(self, process: Process) -> None:
        node, world = process.node, process.world
        quota, access = SpaceQuota(node, world.plan.quota_bytes), Access(node)
        self.space = SpaceKeeper(node, quota, auto_disarm=True, defragments=world.plan.compaction)
        lease = LeaseService(node, quota, access)
        self.watch = WatchService(
            node, access, progress_interval=PROGRESS_SECONDS, congested_bytes=WINDOW_BYTES
        ).watch
        kv = KVService(node, quota, access, max_txn_ops=128)
        services = (
            kv,
            lease,
            MaintenanceService(node, quota, access, scratch=Path("/scratch")),
            AuthService(node, access, SimulatedPasswords(world.rng)),
            TimelineService(node, access),
            QuotaService(node, access),
        )
        unary: dict[str, UnaryHandler] = {}
        for service in services:
            unary |= service.unary()
        guard = Guard(node, access)
        self._unary = guard.unary(unary)
        self._streams = guard.streams(lease.streams() | kv.streams())
        passwords: Any = None
        self._overdue = Services(unary, {}, guard, passwords, quota).overdue

    def overdue(self, method: Method) -> tuple[int, str]:
        """What a call is told when its time is over."""
        return self._overdue.get(METHODS[method].path, OVERDUE)

    def serve(self, operation: Operation, call: ClientCall) -> None:
        """Hand a request to the service that answers it."""
        self.call(METHODS[operation.method].path, operation.request.SerializeToString(), call)

    def call(self, path: str, payload: bytes, call: ClientCall) -> None:
        """The same for a request that is not part of the history."""
        handler: Callable[[Any, bytes], bytes | None] | None = self._unary.get(path)
        if handler is None:
            handler = partial(self._open, path)
        try:
            answer = handler(call, payload)
        except RpcError as error:
            _fail(call, error.code, error.message)
        except InjectedError:
            _fail(call, Code.UNKNOWN, "internal error")
        else:
            if answer is not None:
                with suppress(InjectedError):
                    call.reply(answer)

    def _open(self, path: str, call: Any, payload: bytes) -> None:
        """Begin a stream with its one request."""
        call.receiver = self._streams[path](call)
        call.receiver.message_received(payload)
        call.receiver.half_closed()


def _fail(call: ClientCall, code: int, text: str) -> None:
    """End a call as the transport does, which raises nothing."""
    with suppress(InjectedError):
        call.fail(code, text)
