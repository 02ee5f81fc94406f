"""The end of a search of the history, also at servers that report progress before events."""

import itertools
import math

import pytest

from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Open, Send
from pykvd.client.errors import Compacted, DeadlineExceeded, PermissionDenied
from pykvd.client.history.proxied_search import FAR_FUTURE
from pykvd.client.history.replaying import Replay
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.common.version import API_VERSION
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.plans import Clock, play

HEADER = rpc.ResponseHeader(revision=9)
PROGRESS = rpc.WatchResponse(header=HEADER, watch_id=-1)
CHANGES = [3, 5]


class Server:
    """Serves watches of the past as etcd does: in rounds, each of which reads for `reading_s`.

    A round begins `pause_s` after the last, cancels compacted watches first, and sends the others
    a batch at its end. While it reads, it creates no watch.
    """

    version, size = "3.7.5", 10**9

    def __init__(self, reading_s=0.0, pause_s=0.1, changes=CHANGES):
        self.clock = Clock()
        self._reading_s, self._pause_s, self._changes = reading_s, pause_s, changes
        self.streams, self.creates = 0, []
        self.answers = True
        self.breaks_at = math.inf

    def search(self):
        engine, events = Engine(Pool(["a:1"]), clock=self.clock), []
        plan = Replay(engine, rpc.RangeRequest(key=b"k"), HEADER.revision, 5).run(1, events.extend)
        play(plan, self.answer, self.clock)
        return [event.revision for event in events]

    def answer(self, step):
        if isinstance(step, Send):
            return self._call(step)
        if isinstance(step, Open):
            self._requests, self._due, self._behind, self._reading = [], [], {}, None
            self._next_at = self.clock.now + self._pause_s
            return self
        while True:
            if self.creates and self.clock.now >= self.breaks_at:
                self.breaks_at = math.inf
                return CallError(Code.UNAVAILABLE, "connection lost")
            while self._requests and not self._must_wait(self._requests[0]):
                self._handle(self._requests.pop(0))
            if self._due:
                return self._due.pop(0).SerializeToString()
            if self._next_at > step.deadline:
                self.clock.now = max(self.clock.now, step.deadline)
                return TimeoutError()
            self.clock.now = max(self.clock.now, self._next_at)
            self._begin_round() if self._reading is None else self._end_round()

    def _call(self, step):
        if not self.answers:
            self.clock.now = step.deadline
            return CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
        if step.path == methods.STATUS.path:
            return self.status()
        return rpc.RangeResponse(header=HEADER).SerializeToString()

    def status(self):
        return rpc.StatusResponse(version=self.version, dbSizeInUse=self.size).SerializeToString()

    def send(self, data, last=False):
        self._requests.append(rpc.WatchRequest.FromString(data))

    def _must_wait(self, request):
        return self._reading is not None and request.HasField("create_request")

    def _handle(self, request):
        if request.HasField("create_request"):
            create = request.create_request
            if create.start_revision == FAR_FUTURE:  # it only looks for etcd's proxy
                confirmation = rpc.WatchResponse(
                    header=HEADER, watch_id=create.watch_id, created=True
                )
                self._due.append(confirmation)
                return
            self.streams += create.start_revision > 0  # a stream has one watch besides markers
            self.creates.append(create)
            self.create(create.watch_id, create.start_revision)
        elif request.HasField("progress_request") and self.reports():
            self._due.append(PROGRESS)

    def create(self, watch_id, start):
        self._behind[watch_id] = start
        self._due.append(rpc.WatchResponse(header=HEADER, watch_id=watch_id, created=True))

    def refuse(self, reason):
        refusal = rpc.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=reason)
        self._due.append(refusal)

    def reports(self):
        return not (self._behind or self._reading)

    def _begin_round(self):
        assert -1 not in self._behind.values(), "etcd would drop the events of all other watches"
        for watch_id in [each for each, start in self._behind.items() if start < -1]:
            del self._behind[watch_id]
            gone = rpc.WatchResponse(watch_id=watch_id, canceled=True, compact_revision=-1)
            self._due.append(gone)
        self._reading, self._behind = self._behind, {}
        self._next_at += self._reading_s * bool(self._reading)

    def _end_round(self):
        for watch_id, start in self._reading.items():
            for revision in [each for each in self._changes if each >= start][:1]:
                event = kvpb.Event(kv=kvpb.KeyValue(key=b"k", mod_revision=revision))
                self._due.append(
                    rpc.WatchResponse(header=HEADER, watch_id=watch_id, events=[event])
                )
                if revision < self._changes[-1]:
                    self._behind[watch_id] = revision + 1
        self._reading = None
        self._next_at += self._pause_s

    def close(self):
        pass

    interrupt = close


class OldEtcd(Server):
    """Reports progress for watches that are still behind."""

    version = "3.4.23"

    def reports(self):
        return True


class DeferringEtcd(Server):
    """Can ignore all requests for progress on a stream after one that came too early."""

    version = "3.5.10"
    _deaf_stream = 0

    def reports(self):
        if not super().reports():
            self._deaf_stream = self.streams
        return self._deaf_stream != self.streams


@pytest.mark.parametrize("changes", [[], CHANGES])
@pytest.mark.parametrize("pause_s", [0.01, 0.1, 3.0])
@pytest.mark.parametrize("reading_s", [0.0, 0.5, 20.0])
@pytest.mark.parametrize("kind", [Server, OldEtcd, DeferringEtcd])
def test_reading_key_history_returns_all_changes_however_slow_the_server_is(
    kind, reading_s, pause_s, changes
):
    server = kind(reading_s, pause_s, changes)
    assert (server.search(), server.streams) == (changes, 1)


@pytest.mark.parametrize("changes", [[], CHANGES])
@pytest.mark.parametrize("kind", [OldEtcd, DeferringEtcd])
def test_reading_key_history_from_an_old_etcd_survives_a_lost_connection_at_any_moment(
    kind, changes
):
    for step in itertools.count():
        server = kind(0.3, 0.3, changes)
        server.breaks_at = server.clock.now + step * 0.02
        assert server.search() == changes
        if server.streams == 1:
            break
    assert step > 30


def test_reading_key_history_from_an_old_etcd_includes_events_sent_after_a_progress_response():
    class Lagging(OldEtcd):
        """Applies the changes just before its report."""

        def reports(self):
            if not self._changes:
                self._changes = CHANGES
                self._behind[self.creates[0].watch_id] = 1
            return True

    assert Lagging(pause_s=1.0, changes=[]).search() == CHANGES


@pytest.mark.parametrize("denies_status", [False, True])
def test_reading_key_history_from_a_newer_server_creates_only_one_watch(denies_status):
    """It would count and log the refusal."""
    server = Server()
    if denies_status:
        server.status = lambda: CallError(Code.PERMISSION_DENIED, PermissionDenied.text)
    assert (server.search(), len(server.creates)) == (CHANGES, 1)


def test_reading_key_history_from_etcd_3_5_33_returns_all_changes():
    class Refusing(Server):
        version = "3.5.33"

        def create(self, watch_id, start):
            if start >= 0:
                return super().create(watch_id, start)
            return self.refuse(Compacted.text)

    assert Refusing(reading_s=2.0).search() == CHANGES


def test_reading_key_history_is_complete_although_an_old_etcd_repeats_watch_cancellations():
    class Repeating(OldEtcd):
        def _begin_round(self):
            super()._begin_round()
            self._due += [each for each in self._due if each.canceled] * 4

    assert Repeating(reading_s=2.0).search() == CHANGES


@pytest.mark.parametrize(
    ("version", "size", "silence_s", "fragments"),
    [
        ("3.7.5", 10**8, 20.0, [True, False]),
        ("3.7.5", 10**8, 4.0, [True]),
        ("3.7.5", 10**9, 20.0, [True]),
        (API_VERSION, 10**8, 20.0, [True]),
    ],
)
def test_key_history_watch_is_retried_unfragmented_only_if_etcd_with_a_small_db_stays_silent(
    version, size, silence_s, fragments
):
    server = Server(reading_s=silence_s)
    server.version, server.size = version, size
    assert server.search() == CHANGES
    assert [create.fragment for create in server.creates] == fragments


@pytest.mark.parametrize("permitted_watches", [0, 1, 2])
def test_reading_key_history_from_an_old_etcd_raises_if_permission_is_revoked_midway(
    permitted_watches,
):
    class Revoking(OldEtcd):
        def create(self, watch_id, start):
            if len(self.creates) <= permitted_watches:
                return super().create(watch_id, start)
            return self.refuse(PermissionDenied.text)

    with pytest.raises(PermissionDenied):
        Revoking(pause_s=3.0).search()


@pytest.mark.parametrize("kind", [Server, OldEtcd])
def test_reading_key_history_times_out_when_the_server_stops_responding(kind):
    server = kind(reading_s=20.0)
    server.answers = False
    with pytest.raises(DeadlineExceeded):
        server.search()


@pytest.mark.parametrize("kind", [Server, OldEtcd])
def test_reading_key_history_raises_deadline_exceeded_after_a_long_server_silence(
    kind, monkeypatch
):
    monkeypatch.setattr("pykvd.client.history.replaying.LONGEST_SILENCE_S", 10)
    with pytest.raises(DeadlineExceeded, match="does not tell"):
        kind(reading_s=20.0).search()
