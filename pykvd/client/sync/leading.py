"""Runs a function in the caller's thread while it leads."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeVar

from pykvd.client.forking import Owner
from pykvd.client.recipes import leading
from pykvd.client.sync.lease import Lease

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.sync.runner import Runner

T = TypeVar("T")


class Term(leading.Term[Lease]):
    """One term of leadership; the work must return soon after `leading` has become false."""

    def sleep(self, seconds: float) -> bool:
        """Sleep, but no longer than the term lasts; returns `leading`."""
        return not self.lease.lost.wait(seconds)


def lead(runner: Runner, leadership: leading.Leadership[Lease], work: Callable[[Term], T]) -> T:
    """See `Client.lead`."""
    owner = Owner()
    while True:
        term = Term(*runner.settle(leadership.win()))
        stop = partial(leadership.stop, term.lease)
        try:
            runner.spawn(leadership.watch_time(term.lease), stop)
            runner.spawn(leadership.watch_key(), stop)
            result = work(term)
            if term.leading or owner.inherited:
                return result
        finally:
            if not owner.inherited:
                stop()
                if not runner.closed:
                    runner.settle(leadership.end())
