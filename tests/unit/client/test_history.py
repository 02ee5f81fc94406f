"""The end of a deleted key's history at servers that report progress before they send events."""

import pytest

from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Open, Send
from pykvd.client.errors import DeadlineExceeded
from pykvd.client.services.replaying import Replay
from pykvd.client.transport import CallError
from pykvd.common.status import Code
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
    engine, events = Engine(Pool(["a:1"]), clock=clock), []
    plan = Replay(engine, rpc.RangeRequest(key=b"k"), 4, None).run(1, events.extend)
    play(plan, Stream(clock, stall).answer, clock)
    assert [(event.revision, event.deleted) for event in events] == [(3, True)]


class Searching(Stream):
    """Says nothing on the watch for a while, as a server that reads much history of other keys."""

    def __init__(self, clock, seconds, *, answers=True):
        super().__init__(clock, 0)
        self._until, self._answers = clock.now + seconds, answers

    def send(self, data, last=False):
        is_create = rpc.WatchRequest.FromString(data).HasField("create_request")
        if is_create or self._clock.now >= self._until:
            super().send(data)

    def answer(self, step):
        if not isinstance(step, Send):
            return super().answer(step)
        if self._answers:
            return rpc.RangeResponse(header=HEADER).SerializeToString()
        self._clock.now = step.deadline
        return CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")


def search(seconds, **server):
    clock, events = Clock(), []
    replay = Replay(Engine(Pool(["a:1"]), clock=clock), rpc.RangeRequest(key=b"k"), 4, 5)
    play(replay.run(1, events.extend), Searching(clock, seconds, **server).answer, clock)
    return events


def test_a_search_outlasts_the_timeout_while_the_server_answers():
    assert len(search(20)) == 1
    with pytest.raises(DeadlineExceeded):
        search(20, answers=False)


def test_a_search_does_not_wait_for_ever(monkeypatch):
    monkeypatch.setattr("pykvd.client.services.replaying.LONGEST_SILENCE_S", 10)
    with pytest.raises(DeadlineExceeded, match="does not tell"):
        search(20)
