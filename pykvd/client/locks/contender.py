r"""Lock and election keys that a delayed request cannot recreate.

A request that a client has abandoned, or retried at another member, may still be applied, even
minutes later when a frozen member resumes. If the contender has its own lease, revoking that lease
makes such requests fail. Under a lease that the caller keeps, a delayed request could recreate a
deleted key. So each creation also requires that a *void key*, `<name>\0<token>`, is absent. The
void key is written only if a request's outcome is unknown when the contender leaves; it expires
with the lease. Nothing else ends a key under such a lease, so a deletion that fails is retried in
the background.

Contenders that share a lease compete for the same key, and after a lost response each recognizes
its own key by the value. A candidate's value is the caller's choice, so a candidate also puts its
token into a *signature key*, `<name>\0<lease>`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from pykvd.client import errors
from pykvd.client.core.steps import Detach
from pykvd.client.inputs.requests import range_request
from pykvd.client.locks.line import POLL_S
from pykvd.client.recipes.session import is_kept
from pykvd.client.recipes.waiting import commit, only, read, through_outages
from pykvd.client.services import leases
from pykvd.client.services.cancellation import (
    bounded,
    finished,
    undo,
    undo_in_background,
    was_refused,
)
from pykvd.client.txn import Draft, create_revision, delete, get, mod_revision, put, value
from pykvd.client.values import RangeResult
from pykvd.common import platforms
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.locks.line import Line
    from pykvd.client.recipes.session import KeptLease, Session
    from pykvd.client.txn import Condition, Operation
    from pykvd.client.values import KeyValue, TxnResult


def new_token() -> bytes:
    """Return a random token that identifies one attempt to win a lock or an election."""
    return platforms.urandom(8).hex().encode()


class ContenderKey:
    """The leased key of one contender for the lock, election or barrier called `name`.

    Each object creates its key only once.
    """

    def __init__(
        self,
        engine: Engine,
        name: bytes,
        key: bytes,
        content: bytes,
        lease_id: int,
        *,
        shared: KeptLease | None,
        unique: bool = True,
    ) -> None:
        """Set up a contender's key with its value and lease, without writing it yet.

        `shared` is the lease if it belongs to the caller. `unique` says that no other contender has
        the same `content`.
        """
        self._name = name
        self.key = key
        self.revision = 0
        """The revision that created the key; 0 while the key is not known to exist."""
        self._was_intact: bool | None = True
        """Whether `leave` found the key; None if a request without a response may have deleted it.
        """
        self._engine = engine
        self._content = content
        self._lease_id = lease_id
        self._shared = shared
        self._unique = unique
        self._left: list[bool] = []
        self._is_given_up = False
        """Whether an `undo` has taken over the deletion of the key."""
        self._changed = 0
        """The revision that last changed the key."""
        self._is_unleased = False
        """Whether another contender has the key, and a put has taken it off the lease."""
        self._token = new_token() if shared else b""
        self._void = name + b"\0" + self._token if shared else b""
        """The void key, whose presence turns our create requests into no-ops."""
        self._signature = name + b"\0%x" % lease_id if shared and not unique else b""
        """A second key with the creator's token, to recognize our key after a lost response."""
        self._doubtful = False
        """Whether a create request may still be applied late."""
        self._may_have_left = False
        """Whether a request to delete the key has had no response."""

    def enter(self, deadline: float | None, *reads: Operation) -> Plan[TxnResult | None]:
        """Create the key, and run `reads` in the same transaction.

        In the result, the responses to `reads` follow the response for the key. Returns None if
        another contender has the key already. If the caller gives up, the key is deleted.
        """
        creating = self._create(deadline, reads)
        try:
            done = yield from finished(self._engine, creating, self._undo, stays=self._stays)
        except BaseException as failure:
            self._is_given_up = not was_refused(failure)
            raise
        if self.revision and self._shared and self._engine.on_owned:
            # The callback must not refer to `self`, which would keep the client from being
            # collected.
            left = self._left
            self._engine.on_owned(self._lease_id, self.revision, lambda: bool(left))
        return done

    def enter_with_lease(self, session: Session[Any], deadline: float | None) -> Plan[bool | None]:
        """Create the contender's key and grant the session's lease, both in one write.

        Returns whether the key is the only one under `<name>/`, so that there is no one to wait
        for. Returns None if the servers cannot do both in one write, or the lease has already
        expired.
        """
        request = rpc.TxnRequest()
        put_request = request.success.add().request_put
        put_request.key = self.key
        put_request.value = self._content
        put_request.lease = self._lease_id
        count = request.success.add().request_range
        count.key = self._name + b"/"
        count.range_end = prefix_end(count.key)
        count.count_only = True
        # Let this write exceed the storage quota a little. Otherwise a program that takes this lock
        # before it deletes keys could not make room in a full store.
        fields = WriteRequest(spare_room=True)
        try:
            done = yield from session.begin_with(self._lease_id, request, fields, deadline)
        except errors.Unimplemented:
            return None
        if done is None:
            return None
        self.revision = self._changed = done.header.revision
        return done.responses[-1].response_range.count == 1

    def enter_after_others(
        self, line: Line, deadline: float | None, *reads: Operation
    ) -> Plan[TxnResult]:
        """Create our key, waiting while another contender that shares our lease occupies it.

        Raises:
            TimeoutError: the other contender still had it at the deadline.
            SessionExpired: a put has taken the key off the lease, and the lease has ended.

        """
        entering = partial(self.enter, deadline, *reads)
        while True:
            done = yield from through_outages(
                self._engine, entering, deadline, lambda: line.has_waited
            )
            if done is not None:
                return done
            poll_at = None
            # We wait for another contender that shares our lease, and so our key's name. If a put
            # has detached that key from the lease, the lease's end no longer deletes it and causes
            # no watch event, so poll the lease.
            if self._is_unleased:
                yield from through_outages(
                    self._engine, partial(self._check_lease, deadline), deadline
                )
                poll_at = self._engine.clock() + POLL_S
            yield from line.behind({self.key}, self._changed, deadline, poll_at)

    def _check_lease(self, deadline: float | None) -> Plan[None]:
        timeout = bounded(self._engine, deadline)
        info = yield from leases.time_to_live(self._engine, self._lease_id, timeout, keys=False)
        if info.ttl < 0:
            raise errors.SessionExpired

    def exists(self) -> Condition:
        """A condition that holds as long as the key that we created exists."""
        return rpc.Compare(target=rpc.Compare.CREATE, key=self.key, create_revision=self.revision)

    def is_same(self, pair: KeyValue) -> bool:
        """Whether `pair` is this contender's key, and not one created again after its deletion."""
        return pair.key == self.key and pair.create_revision == self.revision

    def check(self, deadline: float | None) -> Plan[None]:
        """Raise SessionExpired if the contender's key no longer exists."""
        found = only((yield from read(self._engine, range_request(self.key), deadline)))
        if found is None or not self.is_same(found):
            raise errors.SessionExpired

    def change(self, content: bytes) -> Plan[bool]:
        """Write another value; False if the key is gone."""
        in_doubt: list[bool] = []
        while True:
            draft = Draft().when(mod_revision(self.key) == self._changed)
            draft.then(put(self.key, content, lease=self._lease_id)).otherwise(get(self.key))
            done = yield from commit(
                self._engine, draft, guarded=True, in_doubt=lambda: in_doubt.append(True)
            )
            if done.succeeded:
                self._changed = done.revision
                return True
            found = _first(done)
            if found is None or found.create_revision != self.revision:
                return False
            self._changed = found.mod_revision
            if in_doubt and found.value == content:
                return True

    def release(self) -> Plan[bool | None]:
        """Delete the key; return whether it was still there, or None if that is unknown.

        After an error the key is deleted in the background.
        """
        try:
            yield from self.leave(None)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.give_up(failure, None)
            raise
        return self._was_intact

    def give_up(
        self, failure: BaseException | None, deadline: float | None, *also: Operation
    ) -> Plan[None]:
        """Delete the contender's key: at once if servers respond, else in the background.

        For the arguments see `undo`.
        """
        if (self.revision or self._doubtful) and not self._is_given_up:
            self._is_given_up = True
            attempt = partial(self._undo, also=also)
            yield from undo(self._engine, attempt, failure, deadline, stays=self._stays)

    def _stays(self) -> bool:
        # Keep retrying the deletion only if it cannot hit a later contender's key of the same name.
        # That needs a way to recognize ours: its revision, a unique value, or a helper key that
        # holds our random token.
        is_recognizable = bool(self.revision or self._unique or self._signature)
        return is_recognizable and self._shared is not None and is_kept(self._shared)

    def _undo(self, timeout: float, also: tuple[Operation, ...] = ()) -> Plan[None]:
        try:
            yield from self.leave(timeout, *also)
        except errors.PermissionDenied:
            # Raise, so that the deletion is retried: the permission may come back. Stop only if the
            # servers say that the lease has ended, and with it the key.
            info = yield from leases.time_to_live(self._engine, self._lease_id, timeout, keys=False)
            if info.ttl >= 0:
                raise

    def leave(self, timeout: float | None, *also: Operation) -> Plan[None]:
        """Delete the key and apply `also` in the same transaction; a no-op if the key is gone."""
        self._left.append(True)
        # Two helper keys guard against delayed requests (see the module's docstring). Copy their
        # names into locals: if the server refuses to write them, this call goes on without them,
        # but the next call tries them again.
        marker = self._void
        signature = self._signature
        lacks_room = False
        while self.revision or self._doubtful:
            void = marker if self._doubtful else b""
            draft = self._deletion(void, signature, *also)
            try:
                done = yield from commit(
                    self._engine, draft, timeout, guarded=True, in_doubt=self._leaving_in_doubt
                )
                self._was_intact = done.succeeded or (None if self._may_have_left else False)
            except errors.PermissionDenied:
                if not (void or signature):
                    raise
                marker = signature = b""
                continue
            except errors.NoSpace:
                if not void:
                    raise
                # The store is full, so leave without the helper key that stops a delayed request
                # from recreating our key: such a request is refused too, until there is room.
                marker = b""
                lacks_room = True
                continue
            except errors.LeaseNotFound:
                # The lease has ended and has taken the key with it, so nothing is left to delete.
                self._was_intact = False
            self.revision = 0
            self._doubtful = False
        if lacks_room:
            yield Detach(undo_in_background(self._void_delayed_requests, self._stays))

    def _deletion(self, void: bytes, signature: bytes, *also: Operation) -> Draft:
        """Draft the deletion of our key, which writes `void` and deletes `signature` if given."""
        voiding = [put(void, b"", lease=self._lease_id)] if void else []
        mine = self.exists() if self.revision else value(self.key) == self._content
        draft = Draft().when(mine).then(delete(self.key), *also, *voiding).otherwise(*voiding)
        if signature:
            draft.then(delete(signature))
            if not self.revision:
                draft.when(value(signature) == self._token)
        return draft

    def _void_delayed_requests(self, timeout: float) -> Plan[None]:
        """Write the void key after leaving, and delete a key that a delayed request has made."""
        draft = self._deletion(self._void, self._signature)
        with suppress(errors.LeaseNotFound, errors.PermissionDenied):
            yield from commit(self._engine, draft, timeout, guarded=True)

    def _create(
        self, deadline: float | None, reads: tuple[Operation, ...]
    ) -> Plan[TxnResult | None]:
        timeout = bounded(self._engine, deadline)
        while True:
            draft = Draft().when(create_revision(self.key) == 0)
            if self._void:
                draft.when(create_revision(self._void) == 0)
            draft.then(put(self.key, self._content, lease=self._lease_id), *reads)
            draft.otherwise(get(self.key), *reads)
            if self._signature:
                draft.then(put(self._signature, self._token, lease=self._lease_id))
                draft.otherwise(get(self._signature))
            try:
                done = yield from commit(
                    self._engine, draft, timeout, guarded=True, in_doubt=self._in_doubt
                )
            except errors.PermissionDenied:
                if not self._void:
                    raise
                # The user's role may cover only the contenders' keys. Retry without the two helper
                # keys that guard against delayed requests (the void key and the signature key).
                self._void = self._signature = b""
                continue
            if done.succeeded:
                self.revision = self._changed = done.revision
                return done
            found = _first(done)
            self._changed = done.revision
            self._is_unleased = bool(found and not found.lease)
            if found is None or not self._doubtful or found.value != self._content:
                return None
            if self._signature and getattr(_first(done, -1), "value", b"") != self._token:
                return None
            # The key is ours: an earlier attempt created it, and the response was lost.
            self.revision = found.create_revision
            self._changed = found.mod_revision
            return done

    def _leaving_in_doubt(self) -> None:
        self._may_have_left = True

    def _in_doubt(self) -> None:
        self._doubtful = True


def _first(done: TxnResult, at: int = 0) -> KeyValue | None:
    response = done.responses[at]
    assert isinstance(response, RangeResult)
    return only(response)
