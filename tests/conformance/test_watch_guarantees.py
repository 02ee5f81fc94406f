"""What a watch promises: ordered, unique, atomic, reliable, resumable, with the right `prev_kv`.

One writer that knows its whole history, hundreds of watches, compactions close behind, readers that
stop reading, streams that break; on every way in. `PYKVD_WATCH_SEED` replays a run.
"""

import random
from collections.abc import Iterator
from contextlib import ExitStack, closing, nullcontext

import pytest

from pykvd.pb import kv_pb2, rpc_pb2
from tests.conformance.history import EVERYTHING, NODELETE, NOPUT, Watched, Writer
from tests.conformance.watch_checks import KEYS, SEED, Watching, check, check_events, finish
from tests.harness import PYKVD, Client, Kind, WatchStream, methods
from tests.harness.json_channel import WATCH, replies
from tests.harness.watching import is_progress
from tests.harness.ways import Entrance, Way, entrance

STREAMS = 6
WATCHES = 120
WRITES = 300
COMPACT_EVERY = 25
COMPACT_BEHIND = 10


def ways(*always: Way) -> list:
    """All ways, as long tests but for those named."""
    return [pytest.param(way, marks=() if way in always else pytest.mark.long) for way in Way]


costly = pytest.mark.parametrize("way", ways(Way.MEMBER), indirect=True)


@pytest.fixture(scope="module", params=ways(Way.MEMBER, Way.PROXY))
def way(request: pytest.FixtureRequest, subject_kind: Kind) -> Way:
    if subject_kind != PYKVD and request.param is not Way.MEMBER:
        pytest.skip("only pykvd is tested on other ways")
    return request.param


@pytest.fixture(scope="module")
def shared(subject_kind: Kind, way: Way) -> Iterator[Entrance]:
    with entrance(subject_kind, way) as shared:
        yield shared


@pytest.fixture
def client(shared: Entrance) -> Iterator[Client]:
    with shared.connect() as client:
        yield client


@pytest.fixture
def way_in(shared: Entrance, client: Client) -> Entrance:
    """The shared server, without keys."""
    everything = rpc_pb2.DeleteRangeRequest(key=EVERYTHING, range_end=EVERYTHING)
    client.call(methods.DELETE, everything)
    return shared


def random_watch(rng: random.Random, start: int) -> Watched:
    """A watch of one key, a span of keys, or everything."""
    key, range_end = rng.choice(KEYS), b""
    choice = rng.random()
    if choice < 0.15:
        range_end = min(KEYS[-1] + b"\x00", key + rng.choice((b"\x00", b"\xff")))
    elif choice < 0.25:
        key, range_end = sorted(rng.sample(KEYS, 2))
    elif choice < 0.30:
        key = range_end = EVERYTHING
    filters = (rng.choice((NOPUT, NODELETE)),) if rng.random() < 0.2 else ()
    return Watched(key, range_end, start, rng.random() < 0.5, filters)


@costly
@pytest.mark.parametrize("compacting", [False, True], ids=["keeping", "compacting"])
def test_hundreds_of_watches_each_get_their_events_once_and_in_order(
    way_in: Entrance, compacting: bool
) -> None:
    """None starves (etcd-io/etcd#17529), no event comes twice (#17247)."""
    rng = random.Random(SEED)
    with ExitStack() as stack:
        clients = [stack.enter_context(way_in.connect()) for _ in range(3)]
        writer = Writer(clients[0], KEYS, rng)
        streams = [
            Watching(stack.enter_context(WatchStream(clients[1 + number % 2])))
            for number in range(STREAMS)
        ]
        for number in range(WRITES):
            if number % 2 == 0 and number // 2 < WATCHES:
                past = rng.choice((0, rng.randrange(20)))
                start = max(writer.compacted, writer.first, writer.revision - past) + 1
                streams[rng.randrange(STREAMS)].add(random_watch(rng, start))
            writer.write()
            if compacting and number % COMPACT_EVERY == 0:
                writer.compact(COMPACT_BEHIND)
        finish(writer, streams)
        for watching in streams:
            cut = check(watching, writer)
            assert compacting or not cut
            assert not cut & watching.live


@costly
def test_a_paused_watcher_blocks_no_other_watcher_and_misses_no_events(way_in: Entrance) -> None:
    rng = random.Random(SEED)
    with ExitStack() as stack:
        clients = [stack.enter_context(way_in.connect()) for _ in range(3)]
        writer = Writer(clients[0], KEYS, rng)
        slow, quick = (Watching(stack.enter_context(WatchStream(client))) for client in clients[1:])
        for watching in (slow, quick):
            for _ in range(20):
                span = Watched(b"k/", b"k0", writer.revision + 1, prev_kv=True)
                watching.add(span)
        slow.stream.pause()
        for _ in range(WRITES):
            writer.write()
        finish(writer, [quick])
        assert not check(quick, writer)
        slow.stream.resume()
        slow.wait_for(writer)
        assert not check(slow, writer)


def test_a_watch_resumed_after_a_broken_stream_misses_and_repeats_no_events(
    way_in: Entrance,
) -> None:
    rng = random.Random(SEED)
    with ExitStack() as stack:
        client = stack.enter_context(way_in.connect())
        writer = Writer(client, KEYS, rng)
        got: list[kv_pb2.Event] = []
        whole = Watched(EVERYTHING, EVERYTHING, writer.revision + 1, prev_kv=True)
        for _ in range(12):
            start = got[-1].kv.mod_revision + 1 if got else whole.start
            with way_in.connect() as other, WatchStream(other) as stream:
                watched = Watched(EVERYTHING, EVERYTHING, start, prev_kv=True)
                watch_id = stream.create(watched.request()).watch_id
                for _ in range(rng.randrange(1, 30)):
                    writer.write()
                stream.wait(lambda: len(stream.events(watch_id)) > 0, "some events")  # noqa: B023
                got += stream.events(watch_id)
        check_events(got, writer.owed(whole, got[-1].kv.mod_revision), writer, whole=True)


def test_watch_progress_notifications_never_report_a_revision_ahead_of_undelivered_events(
    way_in: Entrance,
) -> None:
    """etcd-io/etcd#15220."""
    if way_in.way is Way.JSON:
        pytest.skip("all requests of a JSON stream are in its body: see the next test")
    rng = random.Random(SEED)
    with ExitStack() as stack:
        clients = [stack.enter_context(way_in.connect()) for _ in range(2)]
        writer = Writer(clients[0], KEYS, rng)
        watching = Watching(stack.enter_context(WatchStream(clients[1])))
        for number in range(300):
            if number % 3 == 0:
                start = max(writer.first + 1, writer.revision - rng.randrange(10))
                watching.add(random_watch(rng, start))
            writer.write()
            watching.stream.ask_progress()
        finish(writer, [watching])
        watching.stream.ask_progress()
        watching.stream.wait(
            lambda: (
                watching.stream.progress()[-1:] != []
                and watching.stream.progress()[-1].header.revision == writer.revision
            ),
            "the last progress answer",
        )
        promised: dict[int, int] = {}
        for response in watching.stream.responses:
            if response.created:
                # It may still be owed history from before earlier promises.
                promised[response.watch_id] = 0
            elif is_progress(response):
                promised = dict.fromkeys(promised, response.header.revision)
            elif response.events:
                assert response.events[0].kv.mod_revision > promised[response.watch_id]
        assert set(promised.values()) == {writer.revision}
        check(watching, writer)


def test_pipelined_watch_create_and_cancel_requests_are_confirmed_in_request_order(
    way_in: Entrance, client: Client
) -> None:
    """Clients match confirmations by their order, also where an equal watch is open already."""
    writer = Writer(client, KEYS, random.Random(SEED))
    for _ in range(20):
        writer.write()
    watches = [
        Watched(key, b"", start) for key in KEYS[:5] for start in (writer.first + 1, 0, 10**9)
    ]
    requests = [rpc_pb2.WatchRequest(create_request=each.request()) for each in watches]
    for number, request in enumerate(requests):
        request.create_request.watch_id = 100 + number
    future = range(2, len(watches), 3)
    requests += [rpc_pb2.WatchRequest(cancel_request={"watch_id": 100 + each}) for each in future]
    requests += [rpc_pb2.WatchRequest(progress_request={})] * 5
    with WatchStream(client) as other, all_at_once(way_in, client, requests) as responses:
        other.create(watches[1].request())
        heard = [next(responses)]
        writer.commit([writer.put_op(key) for key in KEYS[:5]])
        while sum(e.kv.mod_revision == writer.revision for r in heard for e in r.events) < 5:
            heard.append(next(responses))
            if is_progress(heard[-1]):
                promised = heard[-1].header.revision
                for number in range(0, len(watches), 3):
                    got = [e for r in heard if r.watch_id == 100 + number for e in r.events]
                    assert len(got) >= len(writer.owed(watches[number], promised))
        while sum(response.canceled for response in heard) < 5:
            heard.append(next(responses))
    answered = [each.watch_id - 100 for each in heard if each.created or each.canceled]
    assert answered == [*range(len(watches)), *future]


def all_at_once(way_in: Entrance, client: Client, requests: list[rpc_pb2.WatchRequest]):
    """The responses of a stream that sends all its requests without waiting, to use in `with`."""
    if way_in.way is Way.JSON:
        return closing(replies(WATCH, client.channel.post(WATCH, requests)))
    call = client.channel.stream_stream(
        WATCH, rpc_pb2.WatchRequest.SerializeToString, rpc_pb2.WatchResponse.FromString
    )
    return nullcontext(call(iter(requests), timeout=60))


@pytest.mark.parametrize("ahead", [1, 3])
def test_a_watch_from_a_future_revision_gets_no_earlier_events(
    way_in: Entrance, ahead: int
) -> None:
    rng = random.Random(SEED)
    with way_in.connect() as client:
        writer = Writer(client, KEYS, rng)
        with WatchStream(client) as stream:
            watching = Watching(stream)
            watching.add(Watched(EVERYTHING, EVERYTHING, writer.revision + ahead))
            for _ in range(20):
                writer.write()
            finish(writer, [watching])
            check(watching, writer)


@pytest.mark.parametrize("offset", [-1, 0, 1])
@pytest.mark.parametrize("delete_at", [-1, 0, 1])
def test_a_watch_near_a_compaction_sees_its_deletes_or_is_canceled_as_compacted(
    client: Client, offset: int, delete_at: int
) -> None:
    """Watches from, and deletes at, the revisions around a compaction."""
    rng = random.Random(f"{offset}/{delete_at}")
    prefix = f"d/{offset}/{delete_at}/".encode()
    keys = [prefix + bytes([letter]) for letter in b"abcdefgh"]
    writer = Writer(client, keys, rng)
    writer.commit([writer.put_op(key) for key in keys])
    at = writer.revision + 3
    while writer.revision < at + 4:
        if writer.revision + 1 == at + delete_at:
            writer.commit([writer.delete_op(keys[0])])
        else:
            writer.commit([writer.put_op(rng.choice(keys[1:]))])
    writer.compact(writer.revision - at)
    watched = Watched(prefix, prefix + b"\xff", at + offset)
    with WatchStream(client) as stream:
        watch_id = stream.create(watched.request()).watch_id
        if offset < 0:
            stream.wait(lambda: stream.canceled(watch_id) is not None, "the end of the watch")
            return
        owed = writer.owed(watched)
        stream.wait(lambda: len(stream.events(watch_id)) >= len(owed), "the history")
        assert stream.events(watch_id) == owed


@pytest.mark.timeout(60)
def test_large_watch_responses_are_fragmented_only_on_request(client: Client) -> None:
    rng = random.Random(SEED)
    keys = [b"f/%d" % number for number in range(6)]
    writer = Writer(client, keys, rng)
    first = writer.revision + 1
    for key in keys:
        put = rpc_pb2.PutRequest(key=key, value=rng.randbytes(700_000))
        writer.commit([rpc_pb2.RequestOp(request_put=put)])
    for fragment in (True, False):
        with WatchStream(client) as stream:
            request = Watched(b"f/", b"f0", first).request()
            request.fragment = fragment
            watch_id = stream.create(request).watch_id
            stream.wait(lambda: len(stream.events(watch_id)) == len(keys), "all events")  # noqa: B023
            batches = [response for response in stream.responses if response.events]
            assert stream.events(watch_id) == writer.owed(Watched(b"f/", b"f0", first))
            flags = [response.fragment for response in batches]
            assert flags == ([True, True, False] if fragment else [False])
            if fragment:
                assert all(response.ByteSize() < (2 << 20) for response in batches)
                assert len({response.header.revision for response in batches}) == 1
