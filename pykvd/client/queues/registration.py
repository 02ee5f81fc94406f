"""A worker's key and lease. While the key exists, other workers leave the worker's jobs alone.

To *give back* a job is to make it wait again without counting an attempt.
A worker *joins* by writing its key, and *leaves* by deleting it.
"""

from __future__ import annotations

import contextlib
import os
import socket
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.identity import Extension
from pykvd.client.core.origins import set_companion
from pykvd.client.queues import endings, layout
from pykvd.client.queues.endings import Stored
from pykvd.client.recipes.keys import new_keys
from pykvd.client.recipes.session import L, is_kept
from pykvd.client.services import expiring, leases
from pykvd.client.services.cancellation import bounded, was_refused
from pykvd.client.txn import Draft, delete, lease_of, mod_revision, never, version
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from collections.abc import Container

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.identity import WriteIdentity
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.layout import Marker
    from pykvd.client.queues.queue import Queue
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition
    from pykvd.pb import rpc_pb2 as rpc
    from pykvd.pb.writes_pb2 import Take

_LOST: Final = "the worker's lease has ended"


class Registration(Generic[L]):
    """A worker's key and lease. A worker whose lease has ended needs a new registration."""

    def __init__(self, queue: Queue, session: Session[L], slots: int) -> None:
        self._queue = queue
        self._engine = queue.engine
        self.session = session.another()
        self._slots = slots
        (self.key,) = new_keys(queue.keys.worker, 1)
        self.run = queue.keys.run_of(self.key)
        """The prefix of the worker's markers."""
        self._lease_id = 0
        self.has_joined = False
        """Whether the worker's key is known to have been written."""
        self.may_exist = False
        """Whether a write of the worker's key was sent, and the worker has not left since."""
        self._writer: WriteIdentity | None = None
        """The writer id (`core.identity`) of the write that joins, until it gets a response.

        `_send_leaving` reuses this id, so that servers refuse that write if it arrives late.
        """

    @property
    def is_kept(self) -> bool:
        """Whether this process still renews the worker's lease."""
        return self.session.lease is not None and is_kept(self.session.lease)

    def let_go(self) -> None:
        """Stop renewing the worker's lease."""
        if self.session.lease:
            self.session.lease.let_go()

    def is_alive(self) -> Condition:
        """A Txn condition that is true while the worker's key exists and has the worker's lease."""
        return lease_of(self.key) == self._lease_id

    def held(self, marker: Marker | None) -> Condition:
        """A Txn condition that this worker still has the job of `marker`; never true for None.

        It requires that the worker's key exists, and that the marker is unchanged.
        """
        if marker is None or not self.is_kept:
            return self.session.guard(never(self.key))
        guard = self.session.guard(mod_revision(marker.key) == marker.revision)
        set_companion(guard, self.session.guard(self.is_alive()))
        return guard

    def write(
        self, request: rpc.TxnRequest, take: Take | None, deadline: float | None
    ) -> Plan[rpc.TxnResponse]:
        """Send a Txn on condition that the worker's key exists; raises LeaseLost if it does not.

        The first write has no such condition, and joins instead: it grants the lease, and its last
        operation puts the worker's key.
        """
        if not self.has_joined:
            return (yield from self._join(request, take, deadline))
        request.compare.append(self.is_alive())
        response = yield from write(self._engine, request, take, bounded(self._engine, deadline))
        if not response.succeeded:
            raise errors.LeaseLost(_LOST)
        return response

    def _join(
        self, request: rpc.TxnRequest, take: Take | None, deadline: float | None
    ) -> Plan[rpc.TxnResponse]:
        own_key = request.success.add().request_put
        own_key.key = self.key
        own_key.value = _description(socket.gethostname(), os.getpid(), self._slots)
        own_key.lease = self._lease_id = leases.new_id()
        self.may_exist = True
        fields = WriteRequest(spare_room=True, take=take)
        try:
            response = yield from self.session.begin_with(
                self._lease_id, request, fields, deadline, self._send_joining
            )
        except errors.Unimplemented:
            self._writer = None
            if take is not None:
                raise
            own_key.lease = self._lease_id = (yield from self.session.begin(deadline)).id
            timeout = bounded(self._engine, deadline)
            response = yield from self._engine.call(methods.TXN, request, timeout)
        except errors.EtcdError as error:
            self.may_exist = not was_refused(error)
            raise
        if response is None:
            raise errors.LeaseLost(_LOST)
        self.has_joined = True
        return response

    def _send_joining(
        self, engine: Engine, request: rpc.TxnRequest, fields: WriteRequest, deadline: float | None
    ) -> Plan[rpc.TxnResponse]:
        self._writer = writer = self._writer or engine.writers.take()
        extension = Extension(fields, writer)
        timeout = bounded(engine, deadline)
        response = yield from engine.call(methods.TXN, request, timeout, extension=extension)
        self._writer = None
        engine.writers.idle.append(writer)
        return response

    def give_back_others(self, running: Container[bytes], deadline: float | None) -> Plan[bool]:
        """Give back this worker's jobs whose markers are not in `running`; False if there are none.

        Such markers exist if the response to a write that took jobs was lost, or if a tool such as
        `undo` has restored them.
        """
        found = yield from self._queue.scan(self.run, deadline=deadline)
        others = [self._queue.keys.marker(each) for each in found if each.key not in running]
        stored = yield from endings.store(self._queue, [*map(endings.given_back, others)], deadline)
        return Stored.AS_ASKED in stored or Stored.PUT_AGAIN in stored

    def note_left(self, deadline: float | None = None) -> Plan[None]:
        """Call after deleting the worker's key; revokes its lease unless the servers do that."""
        self.may_exist = False
        self.session.emptied()
        yield from self.session.end_quietly(deadline)

    def leave(self, running: Container[bytes] = (), deadline: float | None = None) -> Plan[None]:
        """Give back the worker's jobs, except those with markers in `running`, and end its lease.

        Other workers then requeue the `running` jobs and count an attempt for each, as if this
        worker had died. If a request fails, the lease is left to expire.
        """
        if not self.may_exist:
            return
        self.let_go()
        # Delete the worker's key only if the worker has no markers, because an earlier write that
        # takes jobs may still be in transit. If it arrives after the deletion, it finds no key and
        # does nothing. If it arrives before, the deletion fails, and the loop gives its jobs back.
        draft = Draft().when(version(self.run, prefix=True) == 0).then(delete(self.key))
        while not (yield from self._send_leaving(draft.request, deadline)):
            if not (yield from self.give_back_others(running, deadline)):
                with contextlib.suppress(errors.LeaseNotFound):
                    timeout = bounded(self._engine, deadline)
                    yield from leases.revoke(self._engine, self._lease_id, timeout)
                self.may_exist = False
                return
        yield from self.note_left(deadline)

    def _send_leaving(self, request: rpc.TxnRequest, deadline: float | None) -> Plan[bool]:
        # If the joining write got no response, it may still arrive and create the worker's key. So
        # send this Txn under the same writer id: pykvd servers then refuse the older write.
        extension = Extension(WriteRequest(), self._writer) if self._writer else None
        timeout = bounded(self._engine, deadline)
        try:
            sending = self._engine.call(methods.GUARDED_TXN, request, timeout, extension=extension)
            return (yield from sending).succeeded
        except errors.Unimplemented:
            if not extension:
                raise
            self._writer = None
            return (yield from self._send_leaving(request, deadline))


@lru_cache(maxsize=8)
def _description(host: str, pid: int, slots: int) -> bytes:
    """The value of a worker's key; cached, because each `claim` writes one."""
    return layout.encode_fields({"host": host, "pid": pid, "slots": slots})


def write(
    engine: Engine, request: rpc.TxnRequest, take: Take | None, timeout: float | None
) -> Plan[rpc.TxnResponse]:
    """Send a Txn that takes jobs; it may slightly exceed the quota of a full store."""
    if take is None:
        return expiring.write(engine, methods.TXN, request, timeout, spare_room=True)
    extension = Extension(WriteRequest(spare_room=True, take=take))
    return engine.call(methods.TXN, request, timeout, extension=extension)
