"""Runs a function in the caller's thread while it leads."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeVar

from pykvd.client.recipes import leading
from pykvd.client.sync.acquisition import Acquisition
from pykvd.client.sync.lease import Lease
from pykvd.common.clocks import Duration, in_seconds

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan
    from pykvd.client.sync.runner import Runner

T = TypeVar("T")


class Term(leading.Term[Lease]):
    """One term of leadership; the work must return soon after `leading` has become false."""

    def sleep(self, seconds: Duration) -> bool:
        """Sleep, but no longer than the term lasts; returns `leading`."""
        self.lease.lost.wait(in_seconds(seconds))
        return self.leading


def lead(runner: Runner, leadership: leading.Leadership[Lease], work: Callable[[Term], T]) -> T:
    """See `Client.lead`."""
    acquisition = Acquisition(runner, leadership)

    def begin() -> Plan[Term]:
        term = Term(*(yield from leadership.win()))
        stop = partial(leadership.stop, term.lease)
        runner.spawn(leadership.watch_time(term.lease), stop)
        runner.spawn(leadership.watch_key(), stop)
        return term

    try:
        while True:
            term = acquisition.run(begin())
            result = work(term)
            if acquisition.inherited:
                return result
            has_led = term.leading
            if not runner.closed:
                acquisition.run(leadership.abandon())
            if has_led:
                return result
    except BaseException:
        acquisition.abandon()
        raise
