"""The plans of `schedule`, which runs a function once in each period.

A run holds the lock `<name>/lock`. After the function has returned, it writes its period to
`<name>/last-run`, as JSON with the fields `format`, `period`, `host` and `pid`. Only a later period
is due then, so no clock can make a period run twice.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.locks.mutex import Mutex
from pykvd.client.recipes.periods import EPOCH
from pykvd.client.recipes.session import L
from pykvd.client.recipes.turns import Pace
from pykvd.client.recipes.waiting import commit, commit_spare, pair_of
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.txn import Draft, get, put
from pykvd.common import clocks

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.recipes.periods import Periods
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue

FORMAT: Final = 1
STANDBY_POLL: Final = 1.0
"""Seconds between two looks at a run that another process makes."""
IDLE_POLL: Final = 60.0
"""The most seconds between two looks at the clock and at the last run, since both can be set."""
REPEAT_MAX: Final = 30.0
"""The most seconds until a process repeats a run that has failed."""
SKEW: Final = timedelta(minutes=1)
"""Clocks that differ by less are not reported."""


def _now() -> datetime:
    return EPOCH + timedelta(microseconds=clocks.time_ns() // 1000)


class Schedule(Generic[L]):
    """One call of `schedule`, and each of its turns (see `turns.Turn`) in sequence."""

    def __init__(
        self, name: arguments.Data, periods: Periods, session: Session[L], stop: Signal | None
    ) -> None:
        self._name = arguments.key("name", name).removesuffix(b"/")
        self._what = f"the schedule {quoted(self._name)}"
        self._lock_name = self._name + b"/lock"
        self._last_run = self._name + b"/last-run"
        self._periods = periods
        self._session = session
        self._engine = session.engine
        self.pace = Pace(self._engine, self._what, stop)
        self._lock = Mutex(self._lock_name, session)
        self._period = periods.around(_now())[0]

    @property
    def acquired(self) -> bool:
        """Whether this process has the schedule's lock."""
        return self._lock.acquired

    def abandon(self) -> Plan[None]:
        """Give up the lock without recording a run."""
        return self._lock.abandon()

    def held(self) -> Condition:
        """A condition that holds while the present run has the lock."""
        return self._lock.held()

    def begin(self) -> Plan[datetime | None]:
        """Take the lock and return the period if one is due; else wait a while, and return None."""
        try:
            has_begun = yield from self.pace.unless_stopped(self._begin(), lambda: True)
        except errors.EtcdError as error:
            yield from self.abandon()
            yield from self.pace.outlast(error)
            return None
        if has_begun and self.pace.goes_on():
            return self._period.astimezone(self._periods.tz)
        yield from self.abandon()
        return None

    def _begin(self) -> Plan[bool]:
        last, is_locked = yield from self._read()
        self._period, end = self._periods.around(now := _now())
        if last and last >= self._period:
            self.pace.succeeded()
            self._check_clock(last, now)
            yield from self.pace.sleep(min((end - now).total_seconds(), IDLE_POLL))
            return False
        self._lock = Mutex(self._lock_name, self._session.another())
        if is_locked or not (yield from self._lock.acquire(None, blocking=False)):
            yield from self.pace.sleep(min((end - now).total_seconds(), STANDBY_POLL))
            return False
        last, _ = yield from self._read()  # another process may have run meanwhile
        return not last or last < self._period

    def _read(self) -> Plan[tuple[datetime | None, bool]]:
        """Return the period of the last run, and whether the lock is taken."""
        holders = get(self._lock_name + b"/", prefix=True, limit=1)
        done = yield from commit(self._engine, Draft().then(get(self._last_run), holders))
        record, holder = map(pair_of, done.responses)
        # A key without a lease, as an import leaves it, is for the lock to report.
        return (self._period_of(record) if record else None), bool(holder and holder.lease)

    def _period_of(self, record: KeyValue) -> datetime:
        with contextlib.suppress(ValueError):
            match json.loads(record.value):
                case {"format": 1, "period": str(text)}:
                    if (period := datetime.fromisoformat(text)).tzinfo:
                        return period
        raise errors.NameConflict(
            f"{self._what} cannot read {quoted(record.key)}: another program or a later release "
            "has written it; delete the key, or choose another name"
        )

    def _check_clock(self, last: datetime, now: datetime) -> None:
        if last - now > SKEW:
            jobs_logger().error(
                "%s is blocked: its last run is that of %s, and the time here is %s. Unless this "
                "clock is behind, set the clock of the host that %s names, and delete that key",
                self._what,
                last.isoformat(),
                now.isoformat(timespec="seconds"),
                quoted(prefix_of(self._engine) + self._last_run),
            )

    def end(self, failure: BaseException | None) -> Plan[None]:
        """Record the run unless it has a `failure`, and release the lock."""
        if failure is None:
            yield from self._record()
            self.pace.succeeded()
        yield from self.abandon()
        if isinstance(failure, Exception):
            text = "the run of %s for %s has failed, and will be repeated"
            jobs_logger().warning(text, self._what, self._period.isoformat(), exc_info=failure)
            yield from self.pace.back_off(REPEAT_MAX)

    def _record(self) -> Plan[None]:
        """Write the period while the lock is kept, through outages and a full store."""
        period = self._period.isoformat()
        run = {"format": FORMAT, "period": period, "host": socket.gethostname(), "pid": os.getpid()}
        # A run that has lost its lock is not recorded, since its guarded writes may have failed.
        draft = Draft().when(self.held()).then(put(self._last_run, json.dumps(run)))
        while True:
            try:
                if not (yield from commit_spare(self._engine, draft, None)):
                    jobs_logger().warning("the run of %s for %s lost its lock", self._what, period)
            except errors.EtcdError as error:
                is_last_try = not self.pace.goes_on()
                yield from self.pace.outlast(error)
                if not is_last_try:
                    continue
            return
