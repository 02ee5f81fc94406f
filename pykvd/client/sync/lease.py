"""Leases that are renewed in the background while they are needed."""

# Written by `make generate` from pykvd/client/aio/lease.py: change that one.

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Self

from pykvd.client.errors import LeaseNotFound
from pykvd.client.runtime.forking import OwningProcess
from pykvd.client.runtime.statements import Statement, with_statement
from pykvd.client.services import block_ends, leases
from pykvd.client.sync.acquisition import Acquisition

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.sync.renewing import Renewer
    from pykvd.client.sync.runner import Runner
    from pykvd.client.values import LeaseInfo
    from pykvd.common.clocks import Duration


class Lease:
    """A lease; made by `Client.lease`. Keys put with it are deleted when it ends.

    As a context manager it is renewed until the end of the block and then revoked.
    """

    def __init__(
        self,
        runner: Runner,
        engine: Engine,
        renewer: Renewer,
        lease_id: int,
        ttl: int,
        since: float | None = None,
    ) -> None:
        self._runner = runner
        self._engine = engine
        self._renewer = renewer
        self.id = lease_id
        """The lease's id, which other clients can pass as `lease=` or to `existing_lease`."""
        self.ttl = ttl
        """The time to live after each renewal, in seconds."""
        #: A time before the grant request was sent, so the lease lives at least `ttl` seconds from
        #: then.
        self._since = engine.clock() if since is None else since
        self._owner = OwningProcess()
        self._block: Acquisition[_Block] | None = None
        self.lost = renewer.lost_event(lease_id)
        """Set once the lease has ended: revoked, missing on the server, or not renewed in time."""

    def __repr__(self) -> str:
        return f"<Lease {self.id:x}, {self.ttl} s>"

    @property
    def alive(self) -> bool:
        """Whether the lease still exists, as far as the client knows; false in a child process.

        If this client renews it, it is also false while the last renewal is older than `ttl`.
        """
        return not (self._renewer.is_overdue(self.id) or self.lost.is_set() or self.inherited)

    @property
    def inherited(self) -> bool:
        """Whether the lease belongs to the parent process, which alone renews and revokes it."""
        return self._owner.inherited

    def keep_alive(self) -> None:
        """Renew the lease in the background until it is revoked or the client is closed."""
        self._owner.check("lease")
        self._runner.check()
        self._renewer.keep(self.id, self.ttl, self.lost, self._since)

    def refresh(self, *, timeout: Duration | None = None) -> int:
        """Renew the lease once; returns its new time to live. Raises LeaseNotFound."""
        self._owner.check("lease")
        try:
            plan = leases.renew_once(self._engine, self.id, timeout, self.ttl)
            return self._runner.run(plan)
        except LeaseNotFound:
            self.let_go()
            raise

    def info(self, *, keys: bool = False, timeout: Duration | None = None) -> LeaseInfo:
        """Ask the server for the lease's remaining time, and with `keys` for its keys."""
        plan = leases.time_to_live(self._engine, self.id, timeout, keys=keys)
        return self._runner.run(plan)

    def let_go(self) -> None:
        """Stop renewing the lease, which then counts as lost. Its keys stay until it expires."""
        if not self.inherited:
            self._renewer.forget(self.id)
            self.lost.set()

    def revoke(self, *, timeout: Duration | None = None) -> None:
        """Revoke the lease, which deletes its keys; raises LeaseNotFound."""
        self._owner.check("lease")
        plan = leases.revoke(self._engine, self.id, timeout)

        def revoke() -> None:
            # Mark the lease as lost before revoking it: another client may get a lock that it held
            # before the response arrives.
            self.let_go()
            self._runner.run(plan)

        self._runner.end(revoke)

    def __enter__(self) -> Self:
        self._owner.check("lease")
        self._block = Acquisition(self._runner, _Block(self, self._engine))
        self._block.bind(Statement.entering(self))
        self.keep_alive()
        return self

    @with_statement
    def __exit__(self, *error: object, _statement: Statement | None = None) -> None:
        if self._runner.closed:
            self.let_go()
        if not self.inherited:
            block = self._block or Acquisition(self._runner, _Block(self, self._engine))
            release = block.recipe.abandon()
            failure = error[0] if error else None
            try:
                block.end(block_ends.ending(self, self._engine, release, failure))
            except block_ends.logged_errors(failure, is_strict=False) as problem:
                block_ends.log(self, problem)
            self._block = None


class _Block:
    """Lets an `Acquisition` revoke the lease when its `with` block ends or is interrupted."""

    def __init__(self, lease: Lease, engine: Engine) -> None:
        self._lease = lease
        self._engine = engine
        self.acquired = True

    def abandon(self) -> Plan[None]:
        self._lease.let_go()
        if self.acquired:
            self.acquired = False
            with contextlib.suppress(LeaseNotFound):
                yield from leases.revoke(self._engine, self._lease.id, None)
