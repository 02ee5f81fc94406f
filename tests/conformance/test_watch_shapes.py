"""How events are packed into responses, which programs rely on although the API does not say it.

Every check runs on etcd too, so it describes etcd and not only us.
"""

from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import grpc
import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import ETCD, PYKVD, WatchStream, methods, newest_etcd
from tests.harness.json_channel import WATCH
from tests.harness.watching import is_progress
from tests.harness.ways import Way, entrance

WRITERS, WRITES = 4, 15
SHORT = (Way.MEMBER, Way.PROXY)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param((ETCD, Way.MEMBER), id="etcd", marks=pytest.mark.etcd),
        *(
            pytest.param((PYKVD, way), id=way, marks=() if way in SHORT else pytest.mark.long)
            for way in Way
        ),
    ],
)
def way_in(request):
    kind, way = request.param
    if kind is ETCD:
        version, kind = newest_etcd()
        if not version:
            pytest.skip("needs etcd")
    with entrance(kind, way) as way_in:
        yield way_in


@pytest.fixture
def client(way_in):
    with way_in.connect() as client:
        yield client


def write(client, *keys, value=b"v"):
    puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value)) for key in keys]
    return client.call(methods.TXN, rpc.TxnRequest(success=puts)).header.revision


def prefix(name, **fields):
    return rpc.WatchCreateRequest(key=name + b"/", range_end=name + b"0", **fields)


def shapes(stream, watch_id):
    """The header's revision and those of the events, for each response with events."""
    return [
        (each.header.revision, [event.kv.mod_revision for event in each.events])
        for each in stream.responses
        if each.events and each.watch_id == watch_id
    ]


def wait_for(stream, watch_id, count):
    stream.wait(lambda: len(stream.events(watch_id)) == count, f"{count} events")


def test_a_watcher_that_keeps_up_gets_a_response_for_each_revision(client):
    def writer(_):
        return [write(client, b"live/a", b"live/b") for _ in range(WRITES)]

    with WatchStream(client) as stream, ThreadPoolExecutor(WRITERS) as pool:
        both = stream.create(prefix(b"live")).watch_id
        one = stream.create(rpc.WatchCreateRequest(key=b"live/a")).watch_id
        revisions = sorted(each for own in pool.map(writer, range(WRITERS)) for each in own)
        wait_for(stream, both, 2 * len(revisions))
        wait_for(stream, one, len(revisions))
        assert shapes(stream, both) == [(each, [each, each]) for each in revisions]
        assert shapes(stream, one) == [(each, [each]) for each in revisions]


def test_past_events_are_batched_and_no_header_revision_passes_an_undelivered_event(client):
    missed = []
    for _ in range(3):
        missed += [write(client, b"past/a"), write(client, b"past/a")]
        for _ in range(11):
            newest = write(client, *(b"other/%d" % number for number in range(100)))
    with WatchStream(client) as stream:
        created = stream.create(prefix(b"past", start_revision=missed[0]))
        assert (created.header.revision, list(created.events)) == (newest, [])
        wait_for(stream, created.watch_id, len(missed))
        found = shapes(stream, created.watch_id)
    assert found[0][1][:2] == missed[:2]
    assert [each for _, revisions in found for each in revisions] == missed
    assert all(header >= revisions[-1] for header, revisions in found)
    assert all(header < later[0] for (header, _), (_, later) in pairwise(found))


def test_a_slow_watchers_header_revisions_never_pass_an_undelivered_event(client):
    with WatchStream(client) as stream:
        watch_id = stream.create(prefix(b"slow")).watch_id
        stream.pause()
        revisions = [write(client, b"slow/a", value=bytes(200_000)) for _ in range(60)]
        stream.resume()
        wait_for(stream, watch_id, len(revisions))
        found = shapes(stream, watch_id)
    assert [each for _, some in found for each in some] == revisions
    assert all(header < later[0] for (header, _), (_, later) in pairwise(found))


def test_a_watch_gets_created_event_progress_and_cancel_responses_in_that_order(way_in, client):
    if way_in.way is Way.JSON:
        pytest.skip("all requests of a JSON stream are in its body")
    with WatchStream(client) as stream:
        created = stream.create(prefix(b"order"))
        revision = write(client, b"order/a")
        wait_for(stream, created.watch_id, 1)
        stream.ask_progress()
        stream.wait(lambda: bool(stream.progress()), "progress")
        stream.cancel(created.watch_id)
        stream.wait(lambda: stream.canceled(created.watch_id) is not None, "the cancellation")
    assert [
        (each.created, len(each.events), is_progress(each), each.canceled, each.header.revision)
        for each in stream.responses
    ] == [
        (True, 0, False, False, revision - 1),
        (False, 1, False, False, revision),
        (False, 0, True, False, revision),
        (False, 0, False, True, revision),
    ]


def test_watch_fragments_share_a_header_revision_and_never_include_the_next_revision(client):
    keys = [b"large/%d" % number for number in range(3)]
    for key in keys:
        write(client, key, value=bytes(1_200_000))
    with WatchStream(client) as stream:
        watch_id = stream.create(prefix(b"large", prev_kv=True, fragment=True)).watch_id
        large, small = write(client, *keys), write(client, keys[0])
        wait_for(stream, watch_id, 4)
        assert shapes(stream, watch_id) == [(large, [large])] * 3 + [(small, [small])]
        flags = [each.fragment for each in stream.responses if each.events]
        assert flags == [True, True, False, False]


def test_a_malformed_watch_request_gets_internal_and_a_finished_keep_alive_stream_gets_ok(
    way_in, client
):
    if way_in.way in {Way.JSON, Way.WEBSOCKET}:
        pytest.skip("JSON has no trailers")
    watch = client.channel.stream_stream(WATCH)(iter([b"\xff"]), timeout=60)
    with pytest.raises(grpc.RpcError):
        next(watch)
    assert (watch.code(), watch.trailing_metadata()) == (grpc.StatusCode.INTERNAL, ())
    renewals = client.keep_alive([rpc.LeaseKeepAliveRequest(ID=404)] * 2)
    assert [each.TTL for each in renewals] == [0, 0]
    assert (renewals.code(), renewals.trailing_metadata()) == (grpc.StatusCode.OK, ())
