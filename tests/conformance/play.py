"""Play an episode against one server and keep what it answered."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Self

from google.protobuf.message import Message

from pykvd.pb import rpc_pb2
from tests.conformance.revisions import Clock, resolve
from tests.conformance.steps import (
    Call,
    Cancel,
    Create,
    KeepAlive,
    LogIn,
    Progress,
    Reset,
    Settle,
    Step,
    WatchAs,
)
from tests.conformance.streams import StreamPlayer, StreamReport
from tests.conformance.universe import BAD_TOKEN, EVERYTHING, LEASES, NOBODY
from tests.harness import Client, Failure, WatchStream, methods
from tests.harness.rpc import Metadata

ANCHOR = b"anchor"
NO_ANSWER = "NO_ANSWER"
STREAM_DIFFERS = "STREAM_DIFFERS"
#: How sort orders and filters are refused, which RangeStream does not have.
UNSUPPORTED = "UNIMPLEMENTED"


@dataclass
class Answer:
    """The outcome of one step: the request as sent, by whom, and a reply, failure or reports.

    `compacted` is the last compacted revision known before the step. `recreating` has the revisions
    that deleted a key and created it again.
    """

    request: Message | None = None
    reply: Message | Failure | None = None
    replies: list[Message] = field(default_factory=list)
    reports: dict[int, StreamReport] = field(default_factory=dict)
    compacted: int = -1
    user: str = ""
    recreating: frozenset[int] = frozenset()


class Player:
    """One server's side of an episode; `close` ends its streams.

    `patience` is how many seconds a watch stream may take to answer. With `streams` every Range is
    also sent as RangeStream, whose answer must be the same.
    """

    def __init__(self, client: Client, patience: float, *, streams: bool = False) -> None:
        self.client = client
        self.streaming = streams
        self.patience = patience
        self.clock = Clock()
        self.recreating = frozenset[int]()
        self.streams: dict[int, StreamPlayer] = {}
        #: Tokens by user; that of BAD_TOKEN is none of the server's.
        self.auth_on = False
        self.tokens = {BAD_TOKEN: "AAAAAAAAAAAAAAAA.1"}

    def play(self, steps: Sequence[Step]) -> list[Answer]:
        """The answers to all steps, in order."""
        return [self.step(step) for step in steps]

    def step(self, step: Step) -> Answer:
        """Send one step. What does not come in time is an answer too: `NO_ANSWER`."""
        try:
            return self._send(step)
        except AssertionError as error:
            return Answer(reply=Failure(NO_ANSWER, str(error)))

    def _send(self, step: Step) -> Answer:
        match step:
            case Call(method=method, request=request, user=user):
                sent = resolve(request, self.clock)
                reply = self.client.attempt(method, sent, self._metadata(user))
                if self.streaming and isinstance(sent, rpc_pb2.RangeRequest):
                    reply = self._stream_too(sent, reply, self._metadata(user))
                answer = Answer(sent, reply, compacted=self.clock.compacted, user=self._name(user))
                answer.recreating = self.recreating
                self._advance(sent, reply)
                return answer
            case LogIn(user=user, password=password):
                return Answer(reply=self._log_in(user, password), user=user)
            case WatchAs(user=user, request=request):
                sent = resolve(request, self.clock)
                return Answer(sent, self._watch_once(user, sent), user=self._name(user))
            case KeepAlive(ids=ids):
                requests = [rpc_pb2.LeaseKeepAliveRequest(ID=lease) for lease in ids]
                return Answer(replies=list(self.client.keep_alive(requests)))
            case Create(stream=stream, request=request):
                sent = resolve(request, self.clock)
                return Answer(sent, self._stream(stream).create(sent, self.clock))
            case Cancel(stream=stream, watch_id=watch_id):
                return Answer(reply=self._stream(stream).cancel(watch_id))
            case Progress(stream=stream):
                self._stream(stream).ask_progress(self.clock)
                return Answer()
            case Settle():
                return self._settle()
            case Reset():
                self._reset()
                return Answer()

    def _stream_too(
        self, request: rpc_pb2.RangeRequest, reply: Message | Failure, metadata: Metadata
    ) -> Message | Failure:
        """The reply, or a failure that shows how RangeStream answers."""
        streamed = self.client.range_stream(request, metadata)
        if request.serializable and isinstance(reply, Message) and isinstance(streamed, Message):
            # A proxy may have answered the Range from its cache, with the header of that time.
            streamed.header.revision = min(streamed.header.revision, reply.header.revision)
        if streamed == reply or (isinstance(streamed, Failure) and streamed.code == UNSUPPORTED):
            return reply
        return Failure(STREAM_DIFFERS, f"{reply}\nas a stream:\n{streamed}")

    def close(self) -> None:
        """End all watch streams."""
        for stream in self.streams.values():
            stream.close()
        self.streams.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _metadata(self, user: str) -> Metadata:
        """None while auth is off: 3.4 judges tokens even then, later releases ignore them."""
        token = self.tokens.get(user)
        return (("token", token),) if token and self.auth_on else ()

    def _name(self, user: str) -> str:
        return user if user in self.tokens else NOBODY

    def _log_in(self, user: str, password: str) -> Message | Failure:
        request = rpc_pb2.AuthenticateRequest(name=user, password=password)
        reply = self.client.attempt(methods.AUTHENTICATE, request)
        if not isinstance(reply, Failure):
            self.tokens[user] = reply.token
            reply.token = ""
        return reply

    def _watch_once(self, user: str, request: rpc_pb2.WatchCreateRequest) -> Message:
        with WatchStream(self.client, self._metadata(user), self.patience) as stream:
            return stream.create(request)

    def _stream(self, number: int) -> StreamPlayer:
        if number not in self.streams:
            self.streams[number] = StreamPlayer(self.client, self.patience)
        return self.streams[number]

    def _advance(self, request: Message, reply: Message | Failure) -> None:
        header = getattr(reply, "header", None)
        if header is None:
            return
        if isinstance(reply, rpc_pb2.AuthEnableResponse | rpc_pb2.AuthDisableResponse):
            self.auth_on = isinstance(reply, rpc_pb2.AuthEnableResponse)
        self.clock.revision = max(self.clock.revision, header.revision)
        if isinstance(request, rpc_pb2.CompactionRequest):
            self.clock.compacted = request.revision
        if isinstance(request, rpc_pb2.TxnRequest) and _recreates(request, reply):
            self.recreating |= {header.revision}

    def _settle(self) -> Answer:
        keys = sorted({key for stream in self.streams.values() for key in stream.marker_keys()})
        if keys:
            put_revision = self._write([_put(key) for key in keys])
            delete_revision = self._write([_delete(key) for key in keys])
            for stream in self.streams.values():
                stream.wait_for_markers(put_revision, delete_revision)
        return Answer(reports={number: s.report() for number, s in self.streams.items()})

    def _write(self, operations: list[rpc_pb2.RequestOp]) -> int:
        reply = self.client.call(methods.TXN, rpc_pb2.TxnRequest(success=operations))
        self.clock.revision = reply.header.revision
        return reply.header.revision

    def _reset(self) -> None:
        self.close()
        for lease in LEASES:
            self.client.attempt(methods.REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))
        everything = rpc_pb2.DeleteRangeRequest(key=EVERYTHING, range_end=EVERYTHING)
        self.client.call(methods.DELETE, everything)
        # Twice: a compaction keeps no hash if the last episode's is still running, as in etcd.
        for _ in range(2):
            revision = self.client.call(methods.PUT, rpc_pb2.PutRequest(key=ANCHOR)).header.revision
            compaction = rpc_pb2.CompactionRequest(revision=revision, physical=True)
            self.client.call(methods.COMPACT, compaction)
        self.clock = Clock(revision, revision)


def _recreates(request: rpc_pb2.TxnRequest, reply: rpc_pb2.TxnResponse) -> bool:
    """Whether it put a key into an open range that it had deleted, which etcd allows."""
    starts = []
    for op, _ in executed(request, reply):
        if op.request_delete_range.range_end == b"\0":
            starts.append(op.request_delete_range.key)
        elif starts and op.request_put.key >= min(starts):
            return True
    return False


def executed(
    request: rpc_pb2.TxnRequest, reply: rpc_pb2.TxnResponse
) -> Iterator[tuple[rpc_pb2.RequestOp, rpc_pb2.ResponseOp]]:
    """Every operation that a transaction ran, at any depth, with its answer."""
    branch = request.success if reply.succeeded else request.failure
    for op, result in zip(branch, reply.responses, strict=True):
        if op.HasField("request_txn"):
            yield from executed(op.request_txn, result.response_txn)
        else:
            yield op, result


def _put(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=b"marker"))


def _delete(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))
