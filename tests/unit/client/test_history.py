"""The end of a deleted key's history at servers that report progress before they send events."""

import pytest

from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Open
from pykvd.client.services import history
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.plans import Clock, play

HEADER = rpc.ResponseHeader(revision=4)
PROGRESS = rpc.WatchResponse(header=HEADER, watch_id=-1)
DELETION = kvpb.Event(type=kvpb.Event.DELETE, kv=kvpb.KeyValue(key=b"k", mod_revision=3))


class Stream:
    """Answers each request for progress at once, and sends the event only after some of them."""

    def __init__(self, clock, stall):
        self._clock, self._stall = clock, stall
        self._due, self.asked = [], 0

    def send(self, data, last=False):
        request = rpc.WatchRequest.FromString(data)
        if request.HasField("create_request"):
            self._id = request.create_request.watch_id
            self._due.append(rpc.WatchResponse(header=HEADER, watch_id=self._id, created=True))
        elif request.HasField("progress_request"):
            self.asked += 1
            assert self.asked < 20, "steady reports without events did not end it"
            self._due.append(PROGRESS)
            if self.asked == 3:
                self._clock.now += self._stall
                self._due += [PROGRESS] * 100
            if self.asked == 4:
                self._due.append(rpc.WatchResponse(watch_id=self._id, events=[DELETION]))

    def answer(self, step):
        if isinstance(step, Open):
            return self
        if self._due:
            return self._due.pop(0).SerializeToString()
        self._clock.now = max(self._clock.now, step.deadline)
        return TimeoutError()

    def close(self):
        pass

    interrupt = close


@pytest.mark.parametrize("stall", [0.0, 5.0])
def test_a_stalled_process_does_not_end_it(stall):
    """The reports that have piled up during a stall come at once, ahead of the events."""
    clock = Clock()
    plan = history.replay(
        Engine(Pool(["a:1"]), clock=clock), rpc.RangeRequest(key=b"k"), 1, 4, None
    )
    _, events = play(plan, Stream(clock, stall).answer, clock)
    assert [(event.revision, event.deleted) for event in events] == [(3, True)]
