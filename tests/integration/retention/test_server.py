"""With the collector off, no process keeps a request or an answer, however its call has ended."""

from contextlib import ExitStack, nullcontext
from functools import partial

import pytest

from tests.harness.freezing import frozen
from tests.integration.retention.callers import (
    PATIENCE_S,
    V2,
    Grpc,
    Http,
    Http2,
    InProcess,
    WebSocket,
)
from tests.integration.retention.heap import assert_nothing_kept, collector_off, mark, stored
from tests.integration.retention.members import Members
from tests.integration.retention.requests import (
    NEVER_OK,
    failing,
    requests,
    succeeding,
    v2_requests,
    waiting,
)
from tests.unit.api.v3.secured import METHODS

SHORT_S = 0.05
#: How the member runs, and how it is called. CI has the first.
WAYS = [
    ("follower", [Grpc, Http]),
    ("follower", [Http2, WebSocket]),
    ("follower", [V2]),
    ("leader", [Grpc]),
    ("workers", [Grpc, Http, Http2]),
    ("proxy", [Grpc]),
    ("embedded", [InProcess]),
]


def test_sample_requests_of_the_memory_leak_tests_cover_every_rpc_method():
    assert {name for name, _ in succeeding(b"", 0, 0)} | NEVER_OK == set(METHODS)
    assert {name for name, _ in failing(b"")} >= NEVER_OK


class Calls:
    """Makes the calls of one way."""

    def __init__(self, stack, members, front, kind):
        self._stack, self._members, self._front, self._kind = stack, members, front, kind

    def _connect(self):
        members = self._members
        caller = self._kind(members.embedded if self._kind is InProcess else members.endpoint)
        self._stack.callback(caller.drop)
        return caller

    def _requests(self, ending, *tables, user="root", **options):
        """What this way serves of the tables; the token is forged if there is no `user`."""
        members = self._members
        token = members.token(user) if user else "forged.1"
        if self._kind is V2:
            return v2_requests(ending, tables, token=f"{user}:secret", **options)
        revision = members.root.put("revision", stored(100)).revision
        value = mark(f"a value {ending}")
        given = {succeeding: partial(succeeding, epoch=members.epoch, revision=revision)}
        rows = [row for table in tables for row in given.get(table, table)(value)]
        if self._front == "proxy":
            rows = [row for row in rows if not row[0].startswith("Writes.")]
        made = requests(rows, ending, token=token, **options)
        return [each for each in made if self._kind.serves(each.path)]

    def finish(self, ending, *tables, **options):
        """Make one call after the other; returns their paths, by whether they succeeded."""
        caller, outcomes = self._connect(), {True: [], False: []}
        for request in self._requests(ending, *tables, **options):
            started = caller.start(request)
            outcomes[caller.outcome(started)].append(request.path)
            if request.is_stream:
                caller.cancel(started)
        return outcomes

    def leave(self, ending, when):
        """Begin all calls; end them while they wait for their rest, a majority or their reader."""
        timeout = SHORT_S if ending == "timed out" else PATIENCE_S
        made = self._requests(f"{ending} {when}", succeeding, waiting, timeout=timeout)
        # Refused after the member has read the others, or after their deadlines.
        last = made[-1]._replace(malformed=ending != "timed out")
        caller = self._connect()
        with frozen(self._members.other.pid) if when == "stalled" else nullcontext():
            started = [caller.start(each, whole=when != "half sent") for each in made]
            assert not caller.outcome(caller.start(last))
            if ending == "cancelled":
                for each in started:
                    caller.cancel(each)
            elif ending == "connection lost" or self._kind is not Grpc:
                caller.drop()  # only gRPC's deadlines also limit sending and reading
                return
            else:
                # The calls that change auth can have `last` refused before any deadline has passed.
                for each in started:
                    caller.wait_for_end(each)
            # Read the frames that are in the socket's buffer: they cannot be taken back.
            assert not caller.outcome(caller.start(last))


@pytest.mark.parametrize(
    ("front", "kinds"),
    [
        pytest.param(
            front,
            kinds,
            id="-".join([front, *(each.__name__ for each in kinds)]),
            marks=[pytest.mark.long, pytest.mark.needs_cpu] if number else [],
        )
        for number, (front, kinds) in enumerate(WAYS)
    ],
)
def test_no_server_process_keeps_a_request_or_response_of_an_ended_call(front, kinds):
    with collector_off(), ExitStack() as stack:
        members = Members(stack, front)
        for kind in kinds:
            calls = Calls(stack, members, front, kind)
            assert calls.finish("answered", succeeding)[False] == []
            assert calls.finish("refused", failing)[True] == []
            for why in ({"user": "user"}, {"user": ""}, {"malformed": True}):
                assert calls.finish("denied", succeeding, failing, **why)[False]
        for kind in kinds:
            calls = Calls(stack, members, front, kind)
            for ending in ("cancelled", "connection lost", *["timed out"] * (kind is not V2)):
                for when in ("half sent", "stalled", "unread"):
                    calls.leave(ending, when)
        assert_nothing_kept(members.kept)
