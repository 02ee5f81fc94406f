"""Runs a lock or another recipe so that Ctrl-C cannot leave it half acquired.

A recipe's logic is a *plan*: a generator that yields I/O *steps*, such as a unary call or a wait
(see `core.steps`). A signal handler may raise between any two instructions, so plans run in a
helper thread, which gets no signals. If the handler raises in the waiting caller, as at Ctrl-C,
another thread releases whatever the plan has acquired.

Some recipes can be undone at any point just by revoking their lease (`ends_with_lease`). For those,
the calling thread makes the unary calls itself, which is faster, until the plan has to wait.
"""

from __future__ import annotations

import contextlib
import sys
import threading
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, cast

from pykvd.client.core.steps import Await, Pause, Receive, Send
from pykvd.client.errors import ClientClosed, EtcdError
from pykvd.client.locks.acquisitions import BaseAcquisition, R
from pykvd.client.runtime.endings import is_reentrant
from pykvd.client.runtime.nesting import deeper
from pykvd.client.runtime.threads import Job
from pykvd.client.services.cancellation import GRACE
from pykvd.client.sync.runner import POLL
from pykvd.client.transport import CallError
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


class _Unfinished(NamedTuple):
    """The result of `_unary_calls` if the plan's next `step` must run in the helper thread."""

    step: Step


def _unary_calls(plan: Plan[T]) -> Plan[T | _Unfinished]:
    """Run `plan` until it ends or yields a step other than a unary call.

    The error of a failed call is thrown into `plan`. Any other exception, such as Ctrl-C, only
    closes `plan`; the caller must then release whatever the plan has acquired.
    """
    try:
        step = next(plan)
        while isinstance(step, Send):
            try:
                reply = yield step
            except (CallError, ClientClosed) as failure:
                step = plan.throw(failure)
            else:
                step = plan.send(reply)
    except StopIteration as done:
        return cast("T", done.value)
    except BaseException:
        plan.close()
        raise
    return _Unfinished(step)


class Acquisition(BaseAcquisition[R]):
    """A blocking caller's attempt to get and hold a lock or similar recipe, safe from Ctrl-C."""

    def __init__(self, runner: Runner, recipe: R, *, ends_with_lease: bool = False) -> None:
        super().__init__(recipe, ends_with_lease=ends_with_lease)
        self._runner = runner
        self._steps: dict[Plan[Any], Step | None] = {}
        """The plans that run, each with its present step."""
        self._guard: object = None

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
        """Run the I/O steps of `plan`; on Ctrl-C, release the lock or lease that it has got."""
        # If this call comes from a signal handler, the interrupted call may be the reader of the
        # shared watch stream. It cannot read until the handler returns, so waiting here for a watch
        # event, such as a lock's release, would deadlock. `deeper` gives this call its own stream
        # (see `runtime.nesting`). The runner does the same, but only for a handler that interrupts
        # an I/O step, not for one that runs between two steps.
        if not self.has_won and is_reentrant():
            return deeper(self._run, plan)
        return self._run(plan)

    def _run(self, plan: Plan[T]) -> T:
        if not self.ends_with_lease:
            return self._run_in_thread(plan, None)
        try:
            result = self._runner.settle(_unary_calls(plan))
            if not isinstance(result, _Unfinished):
                if not self.recipe.acquired:
                    self._guard = None
                return result
            return self._run_in_thread(plan, result.step)
        except BaseException:
            # After an error or Ctrl-C the lease may exist and the lock be held, so release them.
            if not self.abandoned:
                self.abandon()
            raise

    def _run_in_thread(self, plan: Plan[T], step: Step | None) -> T:
        """Let another thread run `plan`, from the `step` that it has yielded already, if any."""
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
                run = self._runner.resume if step else self._runner.settle
                return run(self._while_wanted(plan, step, left))
            finally:
                plan.close()
                caller.clear()
                if not self.recipe.acquired:
                    self._guard = None
                del self._steps[plan]

        def undo() -> None:
            left.append(True)
            caller.clear()
            self.abandon()

        return Job(work).run(undo=undo)

    def end(self, plan: Plan[T]) -> T | None:
        """Run the I/O steps in `plan`, which release the lock, leadership or queue item.

        See `Runner.end`.
        """
        return self._runner.end(partial(self.run, plan))

    def watch(self, key_watch: KeyWatch[Any]) -> None:
        """After a short delay, start a thread that notices if the holder's key is deleted.

        Called when the lock or election is won. Raises ClientClosed.
        """
        self._runner.check()
        key_watch.on_stop = self._runner.call_soon(partial(self._watch, key_watch))

    def _watch(self, key_watch: KeyWatch[Any]) -> None:
        with contextlib.suppress(ClientClosed):
            self._runner.spawn(key_watch.watch(), key_watch.stop)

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

    def _while_wanted(self, plan: Plan[T], step: Step | None, left: list[bool]) -> Plan[T]:
        """Run the I/O steps of `plan`, but abort its waits once `left` says the caller gave up.

        Unary calls are still completed, so that their outcome is known and can be undone.
        """
        try:
            step = step or next(plan)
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
