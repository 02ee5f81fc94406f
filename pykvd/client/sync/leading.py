"""Runs a function in the caller's thread while it leads."""

from __future__ import annotations

import inspect
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar, cast

from pykvd.client.locks import leading
from pykvd.client.sync.acquisition import Acquisition
from pykvd.client.sync.lease import Lease
from pykvd.common.clocks import Duration, in_seconds

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan
    from pykvd.client.sync.runner import Runner

T = TypeVar("T")

_LAZY: Final = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
_RUNS_TOO_LATE: Final = (
    "work: a coroutine or generator would run only after resigning, in all programs at once: "
    "pass a plain function, or a coroutine function to AsyncClient.lead"
)


class Term(leading.Term[Lease]):
    """One term of leadership; the work must return soon after `leading` has become false."""

    def sleep(self, seconds: Duration) -> bool:
        """Sleep, but no longer than the term lasts; returns `leading`."""
        self.lease.lost.wait(in_seconds(seconds))
        return self.leading


def lead(runner: Runner, leadership: leading.Leadership[Lease], work: Callable[[Term], T]) -> T:
    """Run `work` during each term that the program leads; see `Client.lead`."""
    if any(test(work) for test in _LAZY):
        raise TypeError(_RUNS_TOO_LATE)
    acquisition = Acquisition(runner, leadership)

    def begin() -> Plan[Term]:
        term = Term(*(yield from leadership.win()))
        stop = partial(leadership.stop, term.lease)
        runner.spawn(leadership.watch_time(term.lease), stop)
        runner.spawn(leadership.watch_key(), stop)
        return term

    def serve(term: Term) -> T:
        try:
            result = work(term)
        except Exception as failure:
            if not leadership.outlasts(failure, term):
                raise
            return cast("T", None)  # the term has ended, so `lead` discards this
        # A plain function, such as a lambda, can return a coroutine too.
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError(_RUNS_TOO_LATE)
        return result

    try:
        while True:
            term = acquisition.run(begin())
            result = serve(term)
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
