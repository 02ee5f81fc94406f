"""What one life of a process offers to clients: the real services behind the real guard."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from pykvd.api.v3.access import Access
from pykvd.api.v3.auth import AuthService
from pykvd.api.v3.guard import Guard
from pykvd.api.v3.lease import LeaseService
from pykvd.api.v3.prefix_quotas import QuotaService
from pykvd.api.v3.services import (
    Services,
    make_answers,
    make_cluster,
    make_kv,
    make_maintenance,
    make_overview,
)
from pykvd.api.v3.timeline import TimelineService
from pykvd.api.v3.watch import WatchService
from pykvd.api.v3.writes import WritesService
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.methods import WATCH, WRITES_BEGIN
from pykvd.net.transport import Server
from pykvd.net.transport.budget import MemoryBudget
from pykvd.net.transport.request import OVERDUE
from pykvd.server.wiring import make_space
from tests.simulation.simulator.call import InjectedError
from tests.simulation.simulator.operation import METHODS, Method, Operation
from tests.simulation.simulator.passwords import SimulatedPasswords
from tests.simulation.simulator.watch_client import WINDOW_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport import UnaryHandler
    from pykvd.net.transport.scheduler import Scheduler
    from tests.simulation.simulator.call import ClientCall
    from tests.simulation.simulator.member import Process

PROGRESS_SECONDS = 2.0
"""Seconds between periodic progress notices of a watch."""


class Offered:
    """The services of a node, by path."""

    def __init__(self, process: Process) -> None:
        node, world = process.node, process.world
        local, applier, proposals, reads = (
            node.local,
            node.applier,
            node.writes.proposals,
            node.reads,
        )
        self.space = space = make_space(node, world.plan.quota_bytes, auto_disarm=True)
        access = Access(applier, node.committer, node.audit)
        lease = LeaseService(local, applier, proposals, reads, node.peers, space, access)
        answers = make_answers(node, local.directory, MemoryBudget())
        watch = WatchService(
            local,
            applier,
            node.hub,
            node.timings,
            access,
            answers,
            progress_interval=PROGRESS_SECONDS,
            congested_bytes=WINDOW_BYTES,
        )
        self.watch = watch.watch
        kv = make_kv(node, space, access, 128, answers)
        logins = SimulatedPasswords(world.rng)
        writes = WritesService(
            applier, kv, lease, node.writes.proposals.admission.largest, local.machine.time_ns
        )
        services = (
            writes,
            kv,
            lease,
            maintenance := make_maintenance(node, space, access, answers.spool, "pykvd"),
            make_cluster(node, access),
            make_overview(node, access, maintenance),
            AuthService(
                applier, proposals, reads, access, logins, audit=node.audit, machine=local.machine
            ),
            TimelineService(applier, reads, local.machine, access),
            QuotaService(applier, proposals, reads, node.feature_level, access),
        )
        unary: dict[str, UnaryHandler] = {}
        for service in services:
            unary |= service.unary()
        guard = Guard(local, applier, reads, node.timings, access)
        self._unary = guard.unary(unary) | {WRITES_BEGIN: writes.begin}
        self._streams = guard.streams(lease.streams() | kv.streams())
        passwords: Any = None
        self._overdue = Services(unary, {}, guard, passwords, space, watch, lease).overdue

    def listener(self, scheduler: Scheduler) -> Server:
        """The real transport in front of the services."""
        streams = {**self._streams, WATCH.path: self.watch}
        return Server(unary=self._unary, streams=streams, scheduler=scheduler)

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
