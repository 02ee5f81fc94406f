"""The spans of clients with `tracing=True`, and those of their server."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from operator import contains

import grpc
import pytest
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import pykvd
from pykvd.client import LeaseNotFound, QueueEmpty, Unavailable, put
from pykvd.client.core import methods, retry, tracing
from pykvd.client.core.engine import Engine
from pykvd.client.queues import search
from pykvd.client.recipes import registration as registrar
from pykvd.client.sync.runner import Runner
from tests.harness import free_port, wait_until
from tests.integration.client.conftest import in_between, kind, make, server  # noqa: F401 - fixtures


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self):
        #: The server's spans: the id of the parent, and the method.
        self.children = set()

    def Export(self, request, _):
        for scope in (each for one in request.resource_spans for each in one.scope_spans):
            self.children |= {
                (int.from_bytes(each.parent_span_id), each.name.rpartition("/")[2])
                for each in scope.spans
            }
        return trace_service_pb2.ExportTraceServiceResponse()


@pytest.fixture(scope="module")
def traced(tmp_path_factory):
    """The directory of a server that traces, and its collector."""
    path, collector = tmp_path_factory.mktemp("spans") / "app.pykvd", Collector()
    with ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("OTEL_BSP_SCHEDULE_DELAY", "20")
        receiver = grpc.server(stack.enter_context(ThreadPoolExecutor(1)))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(collector, receiver)
        address = f"127.0.0.1:{receiver.add_insecure_port('127.0.0.1:0')}"
        receiver.start()
        stack.callback(lambda: receiver.stop(None).wait())
        config = pykvd.Config(enable_distributed_tracing=True, distributed_tracing_address=address)
        stack.callback(pykvd.open(path, config).wait_stopped)
        yield path, collector


@pytest.fixture
def spans(monkeypatch):
    """Gives the spans that have ended."""
    provider, exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(tracing, "_tracer", provider.get_tracer("test"))
    return exporter.get_finished_spans


def blocking(path):
    with pykvd.open(path, tracing=True, timeout=60) as db:
        db.namespace("secret/").put("secret", "secret")
        db.get("secret")
        db.barrier("secret!").hold()
        db.lease(60).refresh()
        with pytest.raises(LeaseNotFound):
            db.put("secret", "secret", lease=1)
        db.delete("secret", prefix=True)


async def with_asyncio(path):
    async with pykvd.open_async(path, tracing=True, timeout=60) as db:
        await db.namespace("secret/").put("secret", "secret")
        await db.get("secret")
        await db.barrier("secret!").hold()
        await (await db.lease(60)).refresh()
        with pytest.raises(LeaseNotFound):
            await db.put("secret", "secret", lease=1)
        await db.delete("secret", prefix=True)


@pytest.mark.parametrize(
    "work", [blocking, lambda path: asyncio.run(with_asyncio(path))], ids=["sync", "async"]
)
def test_each_request_creates_a_client_span_between_the_application_and_server_spans(
    traced, spans, work
):
    path, collector = traced
    with tracing._tracer.start_as_current_span("checkout") as parent:
        work(path)
    ours = spans()[:-1]
    names = ["Put", "Range", "Txn", "LeaseGrant", "LeaseKeepAlive", "Put", "DeleteRange"]
    assert [each.name for each in ours] == names
    for span in ours:
        assert (span.kind, span.parent) == (SpanKind.CLIENT, parent.get_span_context())
        assert "secret" not in span.to_json()
        # A write that fetches a ticket has a second child, which may arrive first.
        child = span.context.span_id, span.name
        wait_until(partial(contains, collector.children, child), "the server's span")
    common = {"db.system.name": "pykvd", "db.operation.name": "Put"}
    common["server.address"] = f"{path}/daemon/socket"
    failure = {"error.type": "pykvd.client.errors.LeaseNotFound", "db.response.status_code": "5"}
    assert (ours[0].attributes, ours[0].status.status_code) == (common, StatusCode.UNSET)
    assert (ours[5].attributes, ours[5].status.status_code) == (common | failure, StatusCode.ERROR)


def test_one_client_trace_span_covers_all_retries_of_a_request(make, spans):  # noqa: F811
    port = free_port()
    client = make(f"127.0.0.1:{port}", tracing=True, wait_for_server=True, timeout=0.2)
    with pytest.raises(Unavailable):
        client.get("key")
    (span,) = spans()
    assert span.end_time - span.start_time > 0.15e9
    assert (span.attributes["server.address"], span.attributes["server.port"]) == (
        "127.0.0.1",
        port,
    )


@pytest.fixture
def client(make, server):  # noqa: F811
    client = make(server.endpoint, tracing=True, timeout=60).namespace(f"{make.kind}/")
    client.put("first", "the client learns which writes the server knows")
    return client


@pytest.fixture
def requests(monkeypatch):
    """Gets an element for each request, whether or not it has a span."""
    made, call = [], Engine.call

    def counted(engine, method, *args, **kwargs):
        made.append(method)
        return call(engine, method, *args, **kwargs)

    monkeypatch.setattr(Engine, "call", counted)
    return made


def failed(spans):
    return [
        (each.name, each.attributes["error.type"].rpartition(".")[2])
        for each in spans()
        if not each.status.is_ok or "error.type" in each.attributes
    ]


def test_a_trace_span_is_marked_failed_only_if_its_request_makes_the_client_call_fail(
    client, spans
):
    client.put("session", "x", ttl=60)
    client.touch("session", 60)
    client.increment("visits")
    queue = client.queue("queues/a")
    queue.put_many(["a", "b"])
    queue.get()
    with client.lock("locks/a"), queue.claim():
        pass
    with client.lease(60) as lease:
        client.existing_lease(lease.id).revoke()
    client.compact(client.put("visits", "0").revision)
    client.history("visits")
    with pytest.raises(QueueEmpty):
        queue.get(blocking=False)
    assert failed(spans) == []
    assert all("server.address" in each.attributes for each in spans()), "one was never sent"
    with pytest.raises(LeaseNotFound):
        client.txn().then(put("a", "", ttl=60), put("b", "", lease=1)).commit()
    assert failed(spans) == [("Txn", "LeaseNotFound")]


def test_polling_an_empty_queue_creates_only_a_few_trace_spans_until_an_item_is_claimed(
    client, spans, requests, monkeypatch
):
    monkeypatch.setattr(search, "POLL_PAUSE", 0.005)
    monkeypatch.setattr(search, "IDLE_PAUSE", 0.005)
    queue = client.queue("queues/idle")
    with ThreadPoolExecutor(1) as pool:
        claimed = pool.submit(queue.claim().__enter__)
        wait_until(lambda: len(requests) > 30, "many looks at the queue")
        at_first = len(spans())
        wait_until(lambda: len(requests) > 60, "as many looks again")
        while_waiting = len(spans())
        with tracing._tracer.start_as_current_span("producer"):
            queue.put("job")
        assert claimed.result() == b"job"
    # Three rounds are traced. A round has a further look if its short pause is over too soon.
    assert 3 <= at_first == while_waiting < 15
    assert "Txn" in [each.name for each in spans()[while_waiting:] if not each.parent]


def test_an_election_campaign_retrying_through_an_outage_creates_only_ten_trace_spans(
    spans, requests, monkeypatch
):
    monkeypatch.setattr(retry, "PAUSE_MAX", 0.001)
    endpoint = f"127.0.0.1:{free_port()}"
    with ThreadPoolExecutor(1) as pool, pykvd.Client(endpoint, tracing=True) as client:
        pool.submit(client.lead, "locks/leader", print)
        wait_until(lambda: len(requests) > 30, "many campaigns")
    assert len(spans()) == 10


def test_background_polls_of_locks_and_registrations_create_no_trace_spans(
    client, spans, requests, monkeypatch
):
    def spawn_slowly(*arguments, spawn=Runner.spawn):
        spawn(*arguments)
        before = len(requests)
        wait_until(lambda: len(requests) > before + 2, "looks before `register` returns")

    monkeypatch.setattr(Runner, "spawn", spawn_slowly)
    monkeypatch.setattr(registrar, "RENEWALS", 6000)
    with client.lock("locks/watched"):
        asked = len(spans())
        wait_until(lambda: methods.RANGE in requests, "a look at the lock's key")
        registration = client.register("host", ttl=60)
        wait_until(lambda: len(requests) > 30, "many looks at the registered key")
        assert [each.name for each in spans()[asked:]] == ["LeaseGrant", "Put"]
        registration.close()


def test_tracing_uses_the_applications_provider_and_imports_opentelemetry_only_if_enabled(traced):
    program = """
import sys, pykvd
with pykvd.open(sys.argv[1], timeout=60) as db, db.lock("plain"):
    assert not [name for name in sys.modules if "opentelemetry" in name or "tracing" in name]
sys.modules["opentelemetry"] = None
try:
    pykvd.Client(tracing=True)
except ImportError as error:
    print(error)
del sys.modules["opentelemetry"]
with pykvd.Client(db.endpoints, tracing=True, timeout=60) as client:
    client.put("before", "there is a provider")
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, export
    trace.set_tracer_provider(provider := TracerProvider())
    provider.add_span_processor(export.SimpleSpanProcessor(export.ConsoleSpanExporter()))
    client.get("after")
"""
    printed = subprocess.check_output([sys.executable, "-c", program, traced[0]], text=True)
    assert "pip install opentelemetry-api" in printed
    assert ('"name": "Range"' in printed, '"name": "Put"' in printed) == (True, False)
