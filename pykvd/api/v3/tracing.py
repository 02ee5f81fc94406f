"""OpenTelemetry traces of calls, sent to a collector. The extra `tracing` has the packages.

A call is traced if its client asks for it (a sampled `traceparent`, W3C Trace Context); other calls
are sampled at `--distributed-tracing-sampling-rate` per million. A call that is not traced costs
one look at its metadata; without `--enable-distributed-tracing` this module is not imported.
"""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import TYPE_CHECKING

from pykvd.common.etcd.errors import Code
from pykvd.common.etcd.methods import PLAIN
from pykvd.common.memory import INTERNAL_TEXT
from pykvd.common.version import VERSION
from pykvd.config import ConfigError

if TYPE_CHECKING:
    import random
    from collections.abc import Mapping

    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.trace import Span

    from pykvd.config import Config
    from pykvd.net.transport import Call, Stream, StreamHandler, StreamReceiver, UnaryHandler
    from pykvd.net.transport.service import AnyCall, EndListener

#: The metadata key of a client's trace context; the last bit of its flags says whether the call is
#: sampled.
TRACE_PARENT = "traceparent"
MILLION = 1_000_000
#: Timeout in seconds for a collector to accept spans, retries included.
EXPORT_TIMEOUT_S = 1.0
#: Seconds that a stopping server waits for its last spans to be sent.
LAST_SPANS_S = 0.5
#: Status codes that mark a span as a server error; all others are normal outcomes (OpenTelemetry's
#: rules for gRPC).
FAULTS = frozenset(
    {
        *(Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.UNIMPLEMENTED),
        *(Code.INTERNAL, Code.UNAVAILABLE, Code.DATA_LOSS),
    }
)


def make_provider(config: Config) -> TracerProvider:
    """Make the provider that sends spans. Raises ConfigError if the packages are missing."""
    try:
        from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import (  # noqa: PLC0415
            OTLPSpanExporter,
        )
        from opentelemetry.sdk.resources import Resource  # noqa: PLC0415
        from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415
        from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415
    except ImportError as error:
        raise ConfigError(
            f"--enable-distributed-tracing needs more packages ({error}): "
            "pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-grpc"
        ) from error
    attributes = {
        "service.name": config.distributed_tracing_service_name,
        "service.instance.id": config.distributed_tracing_instance_id,
        "service.version": VERSION,
    }
    resource = Resource({name: value for name, value in attributes.items() if value})
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    exporter = OTLPSpanExporter(
        endpoint=config.distributed_tracing_address, insecure=True, timeout=EXPORT_TIMEOUT_S
    )
    provider.add_span_processor(BatchSpanProcessor(exporter))
    return provider


class CallTracer:
    """Wraps handlers so that each sampled call makes a span; a whole stream is one span."""

    def __init__(self, provider: TracerProvider, rate: int, rng: random.Random) -> None:
        """Set up tracing of `rate` in a million calls, plus those whose clients ask for it."""
        from opentelemetry.trace import SpanKind  # noqa: PLC0415
        from opentelemetry.trace.propagation.tracecontext import (  # noqa: PLC0415
            TraceContextTextMapPropagator,
        )

        self._provider = provider
        self._tracer = provider.get_tracer("pykvd", VERSION)
        self._propagator = TraceContextTextMapPropagator()
        self._kind = SpanKind.SERVER
        self._share = rate / MILLION
        self._random = rng.random

    def unary(self, handlers: Mapping[str, UnaryHandler]) -> dict[str, UnaryHandler]:
        """Wrap unary handlers in tracing."""
        return {path: self._traced(PLAIN.get(path, path), each) for path, each in handlers.items()}

    def streams(self, handlers: Mapping[str, StreamHandler]) -> dict[str, StreamHandler]:
        """Wrap streaming handlers in tracing."""
        return {path: self._traced_stream(path, handler) for path, handler in handlers.items()}

    def _traced(self, path: str, handler: UnaryHandler) -> UnaryHandler:
        def traced(call: Call, payload: bytes) -> bytes | None:
            if not self._samples(call):
                return handler(call, payload)
            call.on_end = ours = self._start(path, call)
            reply = handler(call, payload)
            # A call has only one `on_end` callback, which tracing uses to end the span. If the
            # wrapped handler (its `Guard`) has replaced that callback with its own, arrange for
            # both to be called.
            if call.on_end is not ours:
                call.on_end = partial(_tell_both, ours, call.on_end)
            return reply

        return traced

    def _traced_stream(self, path: str, handler: StreamHandler) -> StreamHandler:
        def traced(stream: Stream) -> StreamReceiver:
            if self._samples(stream):
                stream.on_end = self._start(path, stream)
            return handler(stream)

        return traced

    def _samples(self, call: AnyCall) -> bool:
        parent = call.metadata.get(TRACE_PARENT)
        if parent is None:
            return self._share > 0 and self._random() < self._share
        return isinstance(parent, str) and parent[-1:] in "13579bdf"

    def _start(self, path: str, call: AnyCall) -> EndListener:
        """Start the span of a call; returns the listener that ends it."""
        method = path.removeprefix("/")
        carrier = {name: value for name, value in call.metadata.items() if isinstance(value, str)}
        span = self._tracer.start_span(
            method,
            context=self._propagator.extract(carrier),
            kind=self._kind,
            attributes={"rpc.system.name": "grpc", "rpc.method": method},
        )
        return partial(_end_span, span)

    def close(self) -> None:
        """Send the remaining spans, if the collector accepts them soon."""
        sending = threading.Thread(
            target=self._provider.shutdown, name="pykvd-last-spans", daemon=True
        )
        sending.start()
        sending.join(LAST_SPANS_S)


def _tell_both(first: EndListener, second: EndListener, call: Call, code: int, size: int) -> None:
    first(call, code, size)
    second(call, code, size)


def _end_span(span: Span, call: AnyCall, code: int, _size: int) -> None:
    """End a span with the service's status; without one, the call was late or cancelled."""
    text = call.failure if code else ""
    if text is None:
        late = call.deadline is not None and call.deadline <= asyncio.get_running_loop().time()
        code = Code.DEADLINE_EXCEEDED if late else Code.CANCELLED
    name = Code(code).name
    if code in FAULTS:
        from opentelemetry.trace import Status, StatusCode  # noqa: PLC0415

        span.set_status(Status(StatusCode.ERROR, None if text in {"", INTERNAL_TEXT} else text))
        span.set_attribute("error.type", name)
    span.set_attribute("rpc.response.status_code", name)
    span.end()
