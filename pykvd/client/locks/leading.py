"""The plans of `lead`, which runs work while its program is the leader.

A term ends by `let_go` of its lease, so that the lease's `lost` is the signal for the work to stop.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.failures import interrupt_behind
from pykvd.client.core.steps import Await, Pause
from pykvd.client.inputs import arguments
from pykvd.client.locks.election import Candidacy
from pykvd.client.recipes.session import L, is_kept
from pykvd.client.runtime.log import logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition
    from pykvd.common.clocks import Duration


def _checked_grace(grace: Duration | None, ttl: int) -> float:
    """Return the seconds before its lease expires at which a leader's work is told to stop.

    Raises TypeError or ValueError for a bad `grace`.
    """
    if grace is None:
        return ttl / 4
    # `grace` is how long before the lease's expiry the leader's work is told to stop. Allow at most
    # half of the ttl: the lease is renewed when two thirds are left, and that renewal needs time to
    # succeed before the work is stopped.
    if (seconds := arguments.seconds("grace", grace)) > ttl / 2:
        raise ValueError(f"grace: {grace} is more than half of the ttl")
    return seconds


class Term(Generic[L]):
    """One period in which this program leads an election; passed to the leader's work function."""

    def __init__(self, candidacy: Candidacy[L], lease: L) -> None:
        self._held = candidacy.held()
        self._name = candidacy.name
        self._is_leading = True
        self.lease = lease
        """The term's lease; keys that are put with it end with the term."""
        self.revision: int = candidacy.revision
        """A fencing token, which is higher for each new leader."""

    def __repr__(self) -> str:
        return f"<Term of {self._name!r}, revision {self.revision}>"

    @property
    def leading(self) -> bool:
        """Whether the work may go on."""
        # Once false, the flag stays false, even if a late renewal revives the lease. Otherwise work
        # that stopped because leadership was lost would look to `lead` as if it had finished.
        self._is_leading = self._is_leading and self.lease.alive
        return self._is_leading

    def held(self) -> Condition:
        """A condition for transactions that holds while this term lasts."""
        return self._held


class Leadership(Generic[L]):
    """Campaigns in an election again and again, and ends each term when its lease is at risk.

    `renewed_until` is `leases.Keeper.renewed_until`.
    """

    def __init__(
        self,
        name: arguments.Data,
        value: arguments.Data,
        session: Session[L],
        grace: Duration | None,
        renewed_until: Callable[[int], float],
    ) -> None:
        self._name = arguments.data("name", name)
        self._value = arguments.data("value", value)
        self._session = session
        self._engine = session.engine
        self._grace = _checked_grace(grace, session.ttl)
        self._renewed_until = renewed_until
        self._candidacy = Candidacy(self._name, session)

    def win(self) -> Plan[tuple[Candidacy[L], L]]:
        """Campaign until elected, through any outage; raises only permanent errors."""
        failures = 0
        while True:
            self._candidacy = candidacy = Candidacy(self._name, self._session)
            try:
                yield from candidacy.campaign(self._value, None)
                lease = self._session.lease
                if lease is not None and lease.alive and self._seconds_left(lease) > 0:
                    logger().info("leading %r", self._name)
                    return candidacy, lease
                yield from self._session.give_up(None, None)
            except errors.PermanentlyUnavailable:
                raise
            except (errors.Unavailable, errors.LeaseLost, errors.LeaseNotFound) as error:
                if not failures:
                    logger().warning("campaigning for %r again: %s", self._name, error)
            failures += 1
            yield Pause(retry.pause(failures, 1))

    def _seconds_left(self, lease: L) -> float:
        expires = max(self._renewed_until(lease.id), self._session.ttl_counts_from + lease.ttl)
        return expires - self._grace - self._engine.clock()

    def watch_time(self, lease: L) -> Plan[None]:
        """End the term before its lease can expire on the servers. Does no I/O that could hang."""
        while is_kept(lease) and (seconds := self._seconds_left(lease)) > 0:
            with contextlib.suppress(TimeoutError):
                yield Await(lease.lost, self._engine.clock() + seconds)
        if is_kept(lease):
            logger().warning("no longer leading %r: its lease was not renewed in time", self._name)
            lease.let_go()

    def watch_key(self) -> Plan[None]:
        """Step down when the leader's key is deleted; runs until then, or until `stop`."""
        assert self._candidacy.key_watch
        return self._candidacy.key_watch.watch()

    def outlasts(self, failure: BaseException, term: Term[L]) -> bool:
        """Whether to campaign again although the work has raised `failure`, which is then logged.

        An outage ends the term, and some seconds later fails the request that the work has begun.
        """
        if term.leading or term.lease.inherited:
            return False
        if not isinstance(failure, errors.Unavailable):
            return False
        if isinstance(failure, errors.PermanentlyUnavailable) or interrupt_behind(failure):
            return False
        logger().warning(
            "campaigning for %r again: its work failed after the term: %s", self._name, failure
        )
        return True

    @property
    def acquired(self) -> bool:
        """Whether this program has won the election, and not resigned since."""
        return self._candidacy.acquired

    def abandon(self) -> Plan[None]:
        """Resign: at once if servers respond, else in the background."""
        return self._candidacy.abandon()

    def stop(self, lease: L) -> None:
        """End this period of leadership: stop renewing its lease and watching its key."""
        lease.let_go()
        if key_watch := self._candidacy.key_watch:
            key_watch.stop()
