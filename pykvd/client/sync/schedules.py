"""The loop of `schedule` with blocking calls; `schedules.scheduling` decides when to run."""

# Written by `make generate` from pykvd/client/aio/schedules.py: change that one.

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from pykvd.client.errors import EtcdError
from pykvd.client.sync import functions
from pykvd.client.sync.acquisition import Acquisition

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime

    from pykvd.client.schedules.scheduling import Schedule
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner
    from pykvd.client.txn import Condition


def schedule(
    runner: Runner,
    runs: Schedule[Lease],
    function: Callable[[datetime, Condition], object],
) -> None:
    """Call `function` in each period in which this process gets the schedule's lock for a run."""
    while runs.pace.goes_on():
        use = Acquisition(runner, runs)
        try:
            if period := use.run(runs.begin()):
                _run(use, partial(function, period, runs.held()))
        finally:
            if use.active:
                use.abandon()


def _run(use: Acquisition[Schedule[Lease]], function: Callable[[], object]) -> None:
    """Call the program's function, and store its outcome."""
    try:
        functions.call(function)
    except GeneratorExit:
        raise
    except BaseException as failure:
        # If the function has forked and this is the child, store no outcome: the parent does.
        if use.inherited:
            raise
        if not isinstance(failure, Exception):
            with suppress(EtcdError):
                use.run(use.recipe.end(failure))
            raise
        use.run(use.recipe.end(failure))
    else:
        use.check("run")
        use.run(use.recipe.end(None))
