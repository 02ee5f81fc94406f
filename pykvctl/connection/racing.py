"""Finds an endpoint that responds, before a command begins.

etcdctl connects to all endpoints at once. Tried in turn, each silent one would cost the command a
dial timeout, and a few of them all its time.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread

from pykvd.client.core.retry import blames_member
from pykvd.client.core.steps import Plan, Send
from pykvd.client.sync.runner import Runner
from pykvd.client.transport import CallError
from pykvd.common.etcd.methods import HEALTH_CHECK

#: Seconds that an endpoint has to respond before the next endpoint is asked too.
HEAD_START_S = 0.25


def first_to_respond(runner: Runner, endpoints: Sequence[str], timeout_s: float) -> int:
    """Return the index of the first endpoint to respond, or 0; its connection stays open."""
    deadline = time.monotonic() + timeout_s
    outcomes: SimpleQueue[int | None] = SimpleQueue()

    def ask(position: int) -> None:
        responds = False
        # Ignore errors here: the command's own call will report wrong flags and addresses.
        with suppress(Exception):
            responds = runner.run(_responds(endpoints[position], deadline))
        outcomes.put(position if responds else None)

    failed = 0
    head_start_s = min(HEAD_START_S, timeout_s / len(endpoints))
    for position in range(len(endpoints)):
        Thread(target=ask, args=(position,), daemon=True).start()
        with suppress(Empty):
            if (found := outcomes.get(timeout=head_start_s)) is not None:
                return found
            failed += 1
    # Waiting for the remaining probes needs no timeout, because each probe ends at the deadline.
    return next((found for _ in endpoints[failed:] if (found := outcomes.get()) is not None), 0)


def _responds(endpoint: str, deadline: float) -> Plan[bool]:
    try:
        yield Send(endpoint, HEALTH_CHECK, b"", deadline, ())
    except CallError as failure:
        return failure.sent and not blames_member(failure)
    return True
