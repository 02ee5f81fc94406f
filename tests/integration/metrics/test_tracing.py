"""Traces: who is sampled, what a span says, and that nothing is loaded while tracing is off."""

import asyncio
import contextlib
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import grpc.aio
import pytest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from pykvd.api.v3.calls import LocalCall
from pykvd.api.v3.tracing import CallTracer
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.config import ConfigError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.member import Server
from tests.integration.store.serving import config, connected
from tests.unit.net.transport.harness import CHAT, LATER, Peer, Recorder

TRACE = "0af7651916cd43dd8448eb211c80319c"
SAMPLED = f"00-{TRACE}-b7ad6b7169203331-01"
UNSAMPLED = f"00-{TRACE}-b7ad6b7169203331-00"


@dataclass
class Traces:
    """Spans of the calls that went through."""

    provider: TracerProvider = field(default_factory=lambda: TracerProvider(shutdown_on_exit=False))
    exporter: InMemorySpanExporter = field(default_factory=InMemorySpanExporter)

    def __post_init__(self) -> None:
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))

    @property
    def spans(self) -> tuple[ReadableSpan, ...]:
        return self.exporter.get_finished_spans()


async def calls(
    directory: Path, traces: Traces, rate: int, *metadata: Mapping[str, str], key: bytes = b"k"
) -> None:
    """One Put and one Range for each metadata, on a server that traces."""
    server = Server(config(directory))
    async with server:
        assert server._running.maintenance
        assert server._running.listener
        tracer = CallTracer(traces.provider, rate, Random(7))
        dispatcher = server._running.listener._dispatcher
        dispatcher._unary = tracer.unary(dispatcher._unary)
        async with connected(server) as client:
            for each in metadata:
                put: Any = client.channel.unary_unary("/etcdserverpb.KV/Put")
                request = rpc.PutRequest(key=key).SerializeToString()
                with contextlib.suppress(grpc.aio.AioRpcError):
                    await put(request, metadata=tuple(each.items()))
        tracer.close()


async def test_a_sampled_traceparent_becomes_the_parent_of_the_span(tmp_path: Path) -> None:
    traces = Traces()
    await calls(tmp_path, traces, 0, {"traceparent": SAMPLED}, {"traceparent": UNSAMPLED}, {})
    (span,) = traces.spans
    assert span.name == "etcdserverpb.KV/Put"
    assert span.kind is SpanKind.SERVER
    assert span.status.status_code is StatusCode.UNSET
    assert span.context is not None
    assert span.parent is not None
    assert f"{span.context.trace_id:032x}" == TRACE
    assert f"{span.parent.span_id:016x}" == "b7ad6b7169203331"
    assert dict(span.attributes or {}) == {
        "rpc.system.name": "grpc",
        "rpc.method": "etcdserverpb.KV/Put",
        "rpc.response.status_code": "OK",
    }


async def test_calls_without_a_traceparent_are_sampled_at_the_configured_rate(
    tmp_path: Path,
) -> None:
    traces = Traces()
    await calls(tmp_path, traces, 500_000, *[{}] * 40, {"traceparent": UNSAMPLED})
    assert 10 < len(traces.spans) < 30


async def test_the_span_of_a_failed_call_records_its_grpc_status_code(tmp_path: Path) -> None:
    traces = Traces()
    await calls(tmp_path, traces, 1_000_000, {}, key=b"")
    (span,) = traces.spans
    assert code_of(span) == Code.INVALID_ARGUMENT


async def test_server_faults_mark_a_span_as_error_and_client_mistakes_do_not(
    tmp_path: Path,
) -> None:
    """What a client did wrong is not."""
    traces = Traces()
    tracer = CallTracer(traces.provider, 1_000_000, Random(1))

    def fail(_: Any, payload: bytes) -> bytes:
        raise RpcError(int(payload), "text")

    handler = tracer.unary({"/a/b": fail})["/a/b"]
    caller: Any = SimpleNamespace(metadata={}, deadline=None, peer="", common_name="")
    answers: list[Any] = []
    for code in (Code.INVALID_ARGUMENT, Code.UNAVAILABLE):
        LocalCall(caller, answers.append).run(handler, b"%d" % code)
        assert answers.pop().code == code
    refused, failed = traces.spans
    assert refused.status.status_code is StatusCode.UNSET
    assert (failed.status.status_code, failed.status.description) == (StatusCode.ERROR, "text")
    assert [span.attributes.get("error.type") for span in traces.spans] == [None, "UNAVAILABLE"]


def code_of(span: ReadableSpan) -> object:
    return Code[span.attributes["rpc.response.status_code"]]


async def test_spans_record_the_handlers_status_or_why_the_call_ended_without_a_status() -> None:
    traces = Traces()
    tracer = CallTracer(traces.provider, 1_000_000, Random(1))
    waiting: list[Any] = []
    heard: list[int] = []

    def later(call: Any, _: bytes) -> None:
        waiting.append(call)
        call.on_end = lambda _call, code, _size: heard.append(code)  # as the guard does

    def chat(stream: Any) -> Recorder:
        waiting.append(stream)
        return Recorder(stream)

    peer = Peer(
        unary=tracer.unary({LATER: later}),
        streams=tracer.streams({CHAT: chat}),
        overdue={LATER: (Code.UNAVAILABLE, "timed out")},
    )
    peer.now = asyncio.get_running_loop().time() - 2
    peer.call(LATER)
    waiting.pop().fail(Code.INTERNAL, "failed")
    peer.call(LATER, extra=[("grpc-timeout", "1S")])
    peer.advance(2)
    assert heard == [Code.INTERNAL, Code.UNAVAILABLE]
    stopped, headers = peer.start_call(CHAT)
    peer.send(headers, peer.start_call(CHAT)[1])
    waiting.pop().finish(Code.UNAVAILABLE, "finished")
    peer.connection.streams[stopped].server_stops()
    assert [(code_of(span), span.status.description) for span in traces.spans] == [
        (Code.INTERNAL, "failed"),
        (Code.DEADLINE_EXCEEDED, None),
        (Code.UNAVAILABLE, "finished"),
        (Code.CANCELLED, None),
    ]


async def test_each_streaming_call_produces_exactly_one_span(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    traces = Traces()
    monkeypatch.setattr("pykvd.api.v3.tracing.make_provider", lambda _: traces.provider)
    server = Server(config(tmp_path, enable_distributed_tracing=True))
    sampled = (("traceparent", SAMPLED),)
    async with server, connected(server) as client:
        alive: Any = client.channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        ask = [rpc.LeaseKeepAliveRequest(ID=1).SerializeToString()] * 3
        assert len([each async for each in alive(ask, metadata=sampled)]) == 3
        assert len([each async for each in alive(ask)]) == 3
        watch: Any = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        stream = watch(metadata=sampled)
        create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k"))
        await stream.write(create.SerializeToString())
        await stream.read()
        stream.cancel()
        snapshot: Any = client.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
        assert [each async for each in snapshot(b"", metadata=sampled)]

    spans = {span.name: code_of(span) for span in traces.spans}
    assert len(traces.spans) == 3
    assert spans == {
        "etcdserverpb.Lease/LeaseKeepAlive": 0,
        "etcdserverpb.Watch/Watch": grpc.StatusCode.CANCELLED.value[0],
        "etcdserverpb.Maintenance/Snapshot": 0,
    }


async def test_streaming_calls_through_the_json_gateway_produce_spans(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    traces = Traces()
    monkeypatch.setattr("pykvd.api.v3.tracing.make_provider", lambda _: traces.provider)
    server = Server(config(tmp_path, enable_distributed_tracing=True))
    async with server:
        headers = {"Grpc-Metadata-Traceparent": SAMPLED, "Grpc-Timeout": "20m"}
        for path, body in (("lease/keepalive", b'{"ID": 1}'), ("election/observe", b"{}")):
            url = f"http://{server.endpoint}/v3/{path}"
            request = urllib.request.Request(url, body, headers)
            try:
                await asyncio.to_thread(urllib.request.urlopen, request, timeout=10)
            except urllib.error.HTTPError as refusal:
                refusal.close()
    assert {span.name: code_of(span) for span in traces.spans} == {
        "etcdserverpb.Lease/LeaseKeepAlive": 0,
        "v3electionpb.Election/Observe": grpc.StatusCode.DEADLINE_EXCEEDED.value[0],
    }


async def test_a_server_with_tracing_serves_while_its_collector_is_unreachable(
    tmp_path: Path,
) -> None:
    options = config(
        tmp_path,
        enable_distributed_tracing=True,
        distributed_tracing_address="127.0.0.1:1",
        distributed_tracing_sampling_rate=1_000_000,
    )
    server = Server(options)
    async with server, connected(server) as client:
        await client.put(b"k")
        await asyncio.wait_for(client.status(), 5)
    # A thread that goes on would take random numbers, which other tests have seeded.
    for thread in threading.enumerate():
        if thread.name.startswith(("Otel", "pykvd-last-spans")):
            thread.join(30)
            assert not thread.is_alive()


def test_importing_the_server_does_not_load_opentelemetry() -> None:
    program = (
        "import sys, pykvd.server.member;"
        "sys.exit(any(name.startswith('opentelemetry') for name in sys.modules))"
    )
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


async def test_tracing_without_opentelemetry_fails_and_names_the_package_to_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.resources", None)
    server = Server(config(tmp_path, enable_distributed_tracing=True))
    with pytest.raises(ConfigError, match="pip install opentelemetry-sdk"):
        await server.start()
