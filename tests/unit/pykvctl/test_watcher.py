"""What a watch hands on of the server's messages, and which of them are progress."""

from typing import TYPE_CHECKING, cast

from pykvctl.connection.watcher import Watch, WatchUpdate
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvctl.connection.client import Client


class Endless:
    """As much of a client as a watch needs before it is iterated."""

    engine = Engine(Pool(["a"]))


def watch(start: int = 1) -> Watch:
    request = rpc.WatchCreateRequest(key=b"k", start_revision=start)
    return Watch(cast("Client", Endless()), request)


def response(*revisions: int, header: int = 0) -> rpc.WatchResponse:
    """A message with an event of each revision."""
    events = [kvpb.Event(kv=kvpb.KeyValue(key=b"k", mod_revision=r)) for r in revisions]
    return rpc.WatchResponse(header=rpc.ResponseHeader(revision=header), events=events)


def revisions(updates: list[WatchUpdate]) -> list[list[int]]:
    return [[event.kv.mod_revision for event in update.response.events] for update in updates]


def test_a_watch_does_not_request_fragmented_responses() -> None:
    """One message is one line of JSON."""
    assert not watch().create().fragment


def test_a_stream_wide_progress_response_does_not_advance_a_watchs_resume_revision() -> None:
    """Old servers answer progress requests before they have sent what happened earlier."""
    watched = watch(3)
    progress = response(header=9)
    progress.watch_id = -1
    assert [update.is_progress for update in watched.read(progress)] == [True]
    assert watched.create().start_revision == 3
    assert revisions(watched.read(response(4))) == [[4]]


def test_a_periodic_progress_notification_silently_advances_a_watchs_resume_revision() -> None:
    watched = watch(3)
    assert watched.create().progress_notify
    assert watched.read(response(header=9)) == []
    assert watched.create().start_revision == 10


def test_events_that_were_already_delivered_are_not_delivered_again() -> None:
    watched = watch()
    messages = [response(2, 3), response(2, 3), response(3, 4, 4)]
    assert [revisions(watched.read(message)) for message in messages] == [[[2, 3]], [], [[4, 4]]]


def test_only_a_watch_response_without_events_or_cancellation_is_a_progress_notification() -> None:
    assert WatchUpdate(response(header=5)).is_progress
    assert not WatchUpdate(response(5, header=5)).is_progress
    assert not WatchUpdate(rpc.WatchResponse(canceled=True)).is_progress


def test_the_watch_created_response_yields_no_update() -> None:
    assert watch().read(rpc.WatchResponse(created=True)) == []
