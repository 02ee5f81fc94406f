"""A response that is arriving after half of a call's timeout, with several endpoints."""

from unittest.mock import Mock

import pytest

from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Overdue, Receive, StillArriving
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.plans import Clock, play

SIZE = 1000


@pytest.mark.parametrize(
    ("arrived_after", "responder"),
    [
        (lambda seconds: int(SIZE * seconds / 1.9), "first"),
        (lambda seconds: int(SIZE * seconds / 2.1), "second"),
        (lambda _: SIZE - 1, "second"),
    ],
    ids=["in time", "too slowly", "stopped"],
)
def test_the_next_endpoint_is_asked_only_if_the_response_would_come_too_late(
    arrived_after, responder
):
    clock = Clock()
    began = clock.now
    engine = Engine(Pool(["first", "second"]), clock=clock, timeout=2)
    asked = []
    arrived = 0

    def answer(step):
        nonlocal arrived
        if isinstance(step, Receive):
            clock.now = step.deadline
            before, arrived = arrived, arrived_after(clock.now - began)
            if arrived >= SIZE:
                return b""
            return (
                StillArriving(arrived - before, SIZE - arrived)
                if arrived > before
                else TimeoutError()
            )
        asked.append(step.endpoint)
        if step.endpoint == "first":
            clock.now = step.deadline
            return Overdue(Mock())
        assert clock.now < step.deadline
        return b""

    play(engine.call(methods.RANGE, rpc.RangeRequest(key=b"key")), answer, clock)
    assert asked[-1] == responder
