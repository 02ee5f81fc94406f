"""Decides whether and when a job is tried again after a failed attempt."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.inputs import arguments
from pykvd.client.queues import dead_letters
from pykvd.client.queues.endings import Failure, Requeue

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.queues.layout import Marker, Record
    from pykvd.common.clocks import Duration

RETRY_DELAY: Final = 10
"""The default `retry_delay` of `work`, in seconds."""


class RetryPolicy:
    """The options `attempts` and `retry_delay`; a bad one raises TypeError or ValueError.

    If a `retry_delay` function fails, the delay is the last one that it has given, or `default`.
    """

    def __init__(
        self,
        attempts: int | None,
        retry_delay: Duration | Callable[[int], Duration],
        default: float = 0,
    ) -> None:
        self.attempts = 0 if attempts is None else arguments.integer("attempts", attempts, 1)
        """The limit of attempts; 0 for none."""
        if inspect.iscoroutinefunction(retry_delay):
            raise TypeError("retry_delay: expected a plain function")
        self._function = retry_delay if callable(retry_delay) else None
        self._delay = default if self._function else arguments.delay("retry_delay", retry_delay)
        self.has_delay = bool(self._function or self._delay)

    def attempt_of(self, record: Record) -> int:
        """The number of the attempt that a job with this record is about to start, from 1."""
        return record.attempts + 1 + (0 if self.attempts else record.unlimited)

    def verdict(self, marker: Marker) -> Failure | None:
        """The ending of a job that was just taken, but must not run; None if it may run."""
        record = marker.record
        if record.error:
            report = dead_letters.Report(record.error, has_succeeded=record.has_succeeded)
            return Failure(marker, report)
        return Failure(marker, dead_letters.NO_REPORT) if self._is_last(record.attempts) else None

    def spread(self, record: Record) -> float:
        """Return the upper bound of the random delay for a job whose worker has died.

        If that worker had several jobs, one of them may have crashed its process. Random delays
        make it unlikely that the others run beside that job again, and lose another attempt. The
        bound is the job's normal retry delay.
        """
        return 0 if self._is_last(record.attempts + 1) else self._delay_after(record)[0]

    def after(
        self,
        marker: Marker,
        failure: BaseException | None,
        report: Callable[[], dead_letters.Report],
    ) -> tuple[Failure | Requeue, Exception | None]:
        """Return a failed attempt's ending, and any exception of the `retry_delay` function.

        `report` is called if the job becomes a dead letter.
        """
        record = marker.record
        if isinstance(failure, errors.GiveUp) or self._is_last(record.attempts + 1):
            return Failure(marker, report()), None
        if self.attempts:
            counted = record._replace(attempts=record.attempts + 1)
        else:
            counted = record._replace(unlimited=record.unlimited + 1)
        delay, error = self._delay_after(record, failure)
        return Requeue(marker, counted, delay), error

    def _is_last(self, attempt: int) -> bool:
        return 0 < self.attempts <= attempt

    def _delay_after(
        self, record: Record, failure: BaseException | None = None
    ) -> tuple[float, Exception | None]:
        try:
            if isinstance(failure, errors.Retry) and failure.after is not None:
                return arguments.delay("after", failure.after), None
            if self._function:
                given = self._function(self.attempt_of(record))
                self._delay = arguments.delay("retry_delay", given)
        except Exception as error:  # noqa: BLE001 - the caller reports it, and requeues the job
            return self._delay, error
        return self._delay, None
