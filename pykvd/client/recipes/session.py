"""The lease of a recipe such as a lock: one that the caller gives, or one granted on demand."""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Generic, Protocol, TypeVar

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.origins import set_guard
from pykvd.client.inputs import arguments
from pykvd.client.runtime import kept_leases
from pykvd.client.services import expiring, leases
from pykvd.client.services.cancellation import bounded, undo, was_refused
from pykvd.client.services.renewal_attempts import RENEWALS

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.services.expiring import Revocation
    from pykvd.client.txn import Condition
    from pykvd.common.clocks import Duration
    from pykvd.pb import rpc_pb2 as rpc
    from pykvd.pb.writes_pb2 import WriteRequest

    Send = Callable[[Engine, rpc.TxnRequest, WriteRequest, float | None], Plan[rpc.TxnResponse]]


class KeptLease(Protocol):
    """The interface of a lease that the blocking and the asyncio client both implement."""

    @property
    def id(self) -> int:
        """The lease id."""

    @property
    def alive(self) -> bool:
        """Whether the lease still exists, as far as the client knows."""

    @property
    def ttl(self) -> int:
        """The time to live after each renewal, in seconds."""

    @property
    def lost(self) -> Signal:
        """A signal that is set once the lease has ended."""

    @property
    def inherited(self) -> bool:
        """Whether the lease belongs to the parent process."""

    def keep_alive(self) -> None:
        """Renew the lease in the background."""

    def let_go(self) -> None:
        """Stop renewing the lease, which then counts as lost."""


L = TypeVar("L", bound=KeptLease)


def is_kept(lease: KeptLease) -> bool:
    """Whether this process still renews the lease.

    After a pause of the process, such a lease may not be `alive` until a server responds.
    """
    return not (lease.lost.is_set() or lease.inherited)


class Session(Generic[L]):
    """Grants, renews and revokes the lease of one user of a lock, election or other recipe.

    Ctrl-C may stop a method at any line, and `give_up` must still be able to revoke the lease. So
    from before `begin_with` requests a lease until the servers confirm its revocation, either
    `lease` has that lease or `_owed` has a function that revokes it.
    """

    def __init__(
        self, engine: Engine, ttl: Duration, given: L | None, make: Callable[[int, int, float], L]
    ) -> None:
        """Use the caller's `given` lease, or else prepare to grant one of `ttl` seconds.

        `make` creates the object for a lease that the session grants.
        """
        self.engine = engine
        self.given = given is not None
        """Whether the lease is the caller's, and stays when the recipe is over."""
        self.lease = given
        self.ttl = arguments.ttl(ttl)
        self._make = make
        #: The time at which this session sent the request to grant its lease, or to renew it after
        #: a slow grant. The lease lives at least `ttl` seconds from then.
        self.ttl_counts_from = 0.0
        self.ends_with_key = False
        """Whether servers end our own lease when the recipe's key is deleted."""
        self._owed: Revocation | None = None
        """A function that revokes the lease, if that is no longer used or its grant unconfirmed."""
        self._left: L | None = None
        """The lease that `_leave` is ceasing to renew; after Ctrl-C there, `give_up` does it."""

    @property
    def inherited(self) -> bool:
        """Whether the lease, and so what the recipe holds, belongs to the parent process."""
        return self.lease is not None and self.lease.inherited

    @property
    def given_lease(self) -> L | None:
        """The lease, if it is the caller's."""
        return self.lease if self.given else None

    def another(self) -> Session[L]:
        """A session with the same options, for another contender."""
        return Session(self.engine, self.ttl, self.given_lease, self._make)

    def guard(self, condition: Condition) -> Condition:
        """Tag a condition on a lock's or similar key, so that a Txn of any namespace can use it."""
        set_guard(condition, prefix_of(self.engine))
        return condition

    def begin(self, deadline: float | None) -> Plan[L]:
        """Return the lease; without one from the caller, grant one and keep it alive."""
        if self.given and self.inherited:
            raise RuntimeError("this lease belongs to the process before the fork: make another")
        lease = self.lease
        if lease is None or not (self.given or is_kept(lease)):
            self.lease = None
            self.ttl_counts_from = self.engine.clock()
            timeout = bounded(self.engine, deadline)
            with kept_leases.requesting() as note:
                granted = yield from leases.grant(self.engine, self.ttl, 0, timeout, note)
                lease = self._make(*granted, self.ttl_counts_from)
                self.adopt(lease)
        return lease

    def begin_with(
        self,
        lease_id: int,
        request: rpc.TxnRequest,
        fields: WriteRequest,
        deadline: float | None,
        send: Send | None = None,
    ) -> Plan[rpc.TxnResponse | None]:
        """Grant the session's lease in the same Txn that puts the recipe's key.

        Returns None if the Txn ran no operation, or the lease has already expired. Raises
        Unimplemented if the servers cannot grant a lease in a Txn. After any other failure the
        lease may exist, so the caller must call `give_up`. If the caller passes `send`, that
        function sends the Txn in place of `expiring.write_with_leases`, and after a failure the
        caller must undo the write itself.
        """
        engine = self.engine
        self.ttl_counts_from = self.engine.clock()
        fields.leases.add(ID=lease_id, TTL=self.ttl)
        lease = self._make(lease_id, self.ttl, self.ttl_counts_from)
        # Report the lease to `on_owned`, the hook that gets it revoked if this process dies. Do so
        # before sending the request that grants it, because the process may die before the
        # response.
        if engine.on_owned:
            engine.on_owned(lease_id, 0, lease.lost.is_set)
        with kept_leases.requesting() as note:
            note(lease_id)
            try:
                response = yield from (
                    send(engine, request, fields, deadline)
                    if send
                    else expiring.write_with_leases(engine, request, fields, deadline, self._owe)
                )
                if not response.responses:
                    self._owed = None
                    return None
                self.lease = lease
                self._owed = None
                self.ends_with_key = True
                # Renew the lease if that is due already: a retry gets the response of the first
                # attempt, so the lease may have been granted long ago.
                if (sent := engine.clock()) - self.ttl_counts_from > self.ttl / RENEWALS:
                    yield from leases.renew_once(
                        engine, lease_id, bounded(engine, deadline), self.ttl
                    )
                    # Count the lease's life from this renewal, or it would seem to end soon.
                    self.ttl_counts_from = sent
                    self.lease = lease = self._make(lease_id, self.ttl, sent)
            except errors.LeaseNotFound:
                self._leave()
                self._owed = None
                return None
            finally:
                if self.lease is not lease:
                    lease.lost.set()
            lease.keep_alive()
        return response

    def share_lease(self) -> L | None:
        """Return the lease to the program, which may attach keys, so revoke it explicitly later."""
        self.ends_with_key = False
        return self.lease

    def emptied(self) -> None:
        """Record that our key is off the lease; if servers then end the lease, skip revoking it."""
        if self.ends_with_key:
            self._leave()
            self._owed = None

    def adopt(self, lease: L) -> None:
        """Make a newly granted lease this session's own, and renew it in the background."""
        self.lease = lease
        if self.engine.on_owned:
            self.engine.on_owned(lease.id, 0, lease.lost.is_set)
        lease.keep_alive()

    def end(self, deadline: float | None = None) -> Plan[bool]:
        """Revoke our own lease, and with it its keys; False if it was gone. Raises EtcdError."""
        self._leave()
        if not (revoke := self._owed):
            return True
        try:
            yield from revoke(bounded(self.engine, deadline))
        except GeneratorExit:
            raise
        except BaseException as failure:
            # After a timeout or Ctrl-C the lease may still exist, so keep trying to revoke it.
            if not (isinstance(failure, errors.LeaseNotFound) or was_refused(failure)):
                yield from undo(self.engine, revoke, failure)
            self._owed = None
            if isinstance(failure, errors.LeaseNotFound):
                return False
            raise
        self._owed = None
        return True

    def end_quietly(self, deadline: float | None = None) -> Plan[None]:
        """Revoke our own lease and ignore errors, for callers that do not care when it ends."""
        with contextlib.suppress(errors.EtcdError):
            yield from self.end(deadline)

    def give_up(self, failure: BaseException | None, deadline: float | None) -> Plan[None]:
        """Revoke our own lease after a failure: at once if possible, else in the background.

        For the arguments see `undo`.
        """
        self._leave()
        if revoke := self._owed:
            yield from undo(self.engine, revoke, failure, deadline)
            self._owed = None
        # If Ctrl-C has interrupted `let_go`, which stops the renewals and sets the lease's `lost`
        # event, call it again. Do so only after the revocation: the interrupt may have left that
        # event's internal lock held, and `let_go` would then hang.
        if left := self._left:
            left.let_go()
            self._left = None

    def _owe(self, revocation: Revocation | None) -> None:
        self._owed = revocation

    def _leave(self) -> None:
        """Stop using and renewing the session's lease, and record its revocation in `_owed`."""
        lease = self.lease
        if self.given or lease is None or lease.inherited:
            return
        self._owed = partial(leases.revoke_once, self.engine, lease.id)
        self._left = lease
        self.lease = None
        self.ends_with_key = False
        lease.let_go()
        self._left = None
