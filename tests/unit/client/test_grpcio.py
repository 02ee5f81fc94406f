"""grpcio keeps the contract of `pykvd.client.transport`."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from pykvd.client.transport import CallError
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import AHEAD, GrpcioStream, GrpcioTransport
from pykvd.common.status import Code


class Echo(grpc.GenericRpcHandler):
    """Answers each message with itself."""

    def service(self, _details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[bytes, bytes]":
        return grpc.stream_stream_rpc_method_handler(lambda requests, _context: requests)


@pytest.fixture
def transport() -> Iterator[GrpcioTransport]:
    server = grpc.server(ThreadPoolExecutor(4), handlers=[Echo()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    made = GrpcioTransport(Endpoint.parse(f"127.0.0.1:{port}"))
    yield made
    made.close()
    server.stop(None)


def later(seconds: float) -> float:
    return time.monotonic() + seconds


def stream_of(transport: GrpcioTransport) -> GrpcioStream:
    return transport.stream("/any", later(9), ())


def test_a_stream_stays_usable_after_a_receive_times_out_or_is_interrupted(
    transport: GrpcioTransport,
) -> None:
    stream = stream_of(transport)
    with pytest.raises(TimeoutError):
        stream.receive(later(0.01))
    stream.interrupt()
    with pytest.raises(TimeoutError):
        stream.receive()
    messages = [b"%d" % number for number in range(3 * AHEAD)]
    for message in messages:
        stream.send(message, last=message == messages[-1])
    assert [stream.receive() for _ in messages] == messages
    assert stream.receive() is None


def test_closing_a_stream_wakes_its_reader(transport: GrpcioTransport) -> None:
    stream = stream_of(transport)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(stream.receive)
        stream.close()
        with pytest.raises(CallError) as raised:
            waiting.result(60)
    assert raised.value.code == Code.CANCELLED


def test_calls_of_a_closed_transport_are_not_sent(transport: GrpcioTransport) -> None:
    assert transport.unary("/any", b"hello", later(9), ()) == b"hello"
    transport.close()
    for call in (lambda: transport.unary("/any", b"", later(9), ()), lambda: stream_of(transport)):
        with pytest.raises(CallError) as raised:
            call()
        assert (raised.value.code, raised.value.sent) == (Code.CANCELLED, False)


def test_no_call_is_sent_after_its_deadline(transport: GrpcioTransport) -> None:
    """gRPC rounds deadlines up, and a server nearby answers before that."""
    assert transport.unary("/any", b"x", later(9), ()) == b"x"
    with pytest.raises(CallError) as caught:
        transport.unary("/any", b"x", later(0), ())
    assert (caught.value.code, caught.value.sent) == (Code.DEADLINE_EXCEEDED, False)


def test_a_refused_connection_is_unavailable_and_counts_as_not_sent() -> None:
    transport = GrpcioTransport(Endpoint.parse("127.0.0.1:1"))
    with pytest.raises(CallError, match="Connection refused") as raised:
        transport.unary("/any", b"", later(9), ())
    assert (raised.value.code, raised.value.sent) == (Code.UNAVAILABLE, False)
    transport.close()


def test_opening_a_stream_under_gevent_without_init_gevent_warns_and_fails(transport, monkeypatch):
    monkeypatch.setattr("pykvd.client.wire.grpcio.in_greenlet", lambda: True)
    with pytest.warns(RuntimeWarning, match="init_gevent"), pytest.raises(CallError):
        stream_of(transport)
