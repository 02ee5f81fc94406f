"""One use of a recipe, which an interrupt of its caller cannot leave half done.

A signal's handler may raise between any two instructions. So the plans run in threads of their own,
and the caller only starts one and waits. If it is interrupted, another thread undoes the work.
"""

from __future__ import annotations

import contextlib
import sys
import threading
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from pykvd.client.core.steps import Await, Pause, Receive
from pykvd.client.errors import EtcdError
from pykvd.client.locks.acquisitions import BaseAcquisition, R
from pykvd.client.runtime.threads import Job
from pykvd.client.services.cancellation import GRACE
from pykvd.client.sync.runner import POLL
from pykvd.common import clocks
from pykvd.common.caller_warnings import waiting_caller

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan, Step
    from pykvd.client.locks.key_watch import KeyWatch
    from pykvd.client.runtime.statements import Statement
    from pykvd.client.sync.runner import Runner

T = TypeVar("T")


class _Abandoned(BaseException):
    """Raised into a wait, as for a lock, whose caller has given up; like asyncio's cancellation."""


class Acquisition(BaseAcquisition[R]):
    """One use of a lock or similar recipe; its I/O runs in other threads, safe from Ctrl-C."""

    def __init__(self, runner: Runner, recipe: R) -> None:
        super().__init__(recipe)
        self._runner = runner
        self._steps: dict[Plan[Any], Step | None] = {}
        """The plans that run, each with its present step."""
        self._guard: object = None
        self._unwatched: KeyWatch[Any] | None = None

    @staticmethod
    def caller() -> object:
        """The present thread."""
        return threading.current_thread()

    @property
    def orphaned(self) -> bool:
        """Whether the thread that began this acquisition has ended."""
        return self.owner() not in threading.enumerate()

    def bind(self, statement: Statement) -> None:
        """Release when this `with` statement ends, even if Ctrl-C cuts its `__exit__` short."""
        super().bind(statement)
        self._guard = statement.at_end(self.abandon_later)

    def run(self, plan: Plan[T]) -> T:
        """Run the I/O steps of `plan` in another thread; on Ctrl-C, give up what was acquired."""
        left: list[bool] = []
        caller = [sys._getframe()]

        def work() -> T:
            waiting_caller.set(caller)
            self._steps[plan] = None
            try:
                # The caller was interrupted before this thread began, and its clean-up may have run
                # already. So do not start: nothing would release what this thread acquires.
                if left:
                    raise _Abandoned
                return self._runner.settle(self._while_wanted(plan, left))
            finally:
                caller.clear()
                if not self.recipe.acquired:
                    self._guard = None
                del self._steps[plan]

        def undo() -> None:
            left.append(True)
            caller.clear()
            self.abandon()

        return Job(work, self._watch).run(undo=undo)

    def end(self, plan: Plan[T]) -> T | None:
        """Run the I/O steps in `plan`, which release the lock, leadership or queue item.

        See `Runner.end`.
        """
        return self._runner.end(partial(self.run, plan))

    def watch(self, key_watch: KeyWatch[Any]) -> None:
        """Have the thread that won the lock or election go on to watch its key for deletion.

        Raises ClientClosed.
        """
        self._runner.check()
        self._unwatched = key_watch

    def _watch(self) -> None:
        key_watch, self._unwatched = self._unwatched, None
        if key_watch:
            with contextlib.suppress(EtcdError):
                self._runner.run_untraced(key_watch.watch())

    def abandon(self) -> None:
        """Give up what the recipe holds or waits for; in the background if no server responds."""
        if not (self.inherited or sys.is_finalizing()):
            self.abandoned = True
            with contextlib.suppress(TimeoutError):
                Job(self._undo).run(clocks.monotonic() + GRACE)

    def abandon_later(self) -> None:
        """Give up what the recipe holds or waits for, without waiting; for finalizers."""
        if not (self.inherited or sys.is_finalizing()):
            self.abandoned = True
            self._runner.end_later(self._undo)

    def _undo(self) -> None:
        self._guard = None
        with contextlib.suppress(EtcdError):
            self._runner.settle_late(self._undoing())

    def _undoing(self) -> Plan[None]:
        while steps := list(self._steps.values()):
            for step in steps:
                if isinstance(step, Receive):
                    step.stream.interrupt()
                elif isinstance(step, Await):
                    step.signal.set()
            yield Pause(POLL)
        yield from self.recipe.abandon()

    def _while_wanted(self, plan: Plan[T], left: list[bool]) -> Plan[T]:
        """Run the I/O steps of `plan`, but abort its waits once `left` says the caller gave up.

        Unary calls are still completed, so that their outcome is known and can be undone.
        """
        try:
            step = next(plan)
            while True:
                self._steps[plan] = step
                if left and isinstance(step, Receive | Await | Pause):
                    step = plan.throw(_Abandoned())
                    continue
                try:
                    result = yield step
                except BaseException as failure:  # noqa: BLE001 - the plan decides
                    step = plan.throw(failure)
                else:
                    step = plan.send(result)
        except StopIteration as done:
            return cast("T", done.value)
