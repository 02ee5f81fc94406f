"""A client span for each request, by OpenTelemetry's semantic conventions for databases.

Only a client with `tracing=True` imports this. Spans have no key, no value and no error message,
which could quote a key. A request has a span only as part of a call that the application has made.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, cast

from pykvd.client.core.engine import Engine
from pykvd.client.core.steps import Await, Open, Pause, Receive, Send, continues_call
from pykvd.client.errors import EtcdError
from pykvd.client.wire.endpoint import IN_PROCESS, Endpoint
from pykvd.common import clocks
from pykvd.common.version import VERSION

try:
    from opentelemetry import trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError as error:
    raise ImportError(f"tracing: {error}; pip install opentelemetry-api") from None

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.methods import Method
    from pykvd.client.core.steps import Plan, Step

T = TypeVar("T")

READ_ROUNDS: Final = 3
"""In how many rounds of a call its reads have spans. A round lasts from one wait to the next."""
WRITE_ROUNDS: Final = 10
"""In how many rounds of a call its writes have spans. Writes count apart from reads, so that the
write that ends a long wait has a span.
"""

#: The client's tracer. It records nothing until the program sets an OpenTelemetry provider.
_tracer = trace.get_tracer("pykvd.client", VERSION)
#: The API call that is being traced, set only while its generator of I/O steps is executing. The
#: thread's id is included, because a thread that the generator starts may inherit this variable.
_current: ContextVar[tuple[_Call, int]] = ContextVar("pykvd_traced_call")


class TracingEngine(Engine):
    """An engine that records an OpenTelemetry span for each request, with its retries and login."""

    def call(self, method: Method[Any, Any], *args: Any, **kwargs: Any) -> Plan[Any]:
        """Make a unary call as `Engine.call` does, inside a span."""
        return _traced_request(method, super().call(method, *args, **kwargs))

    def download(self, method: Method[Any, Any], *args: Any, **kwargs: Any) -> Plan[Any]:
        """Open a download as `Engine.download` does, in a span that ends with its first message."""
        return _traced_request(method, super().download(method, *args, **kwargs))

    def as_request(self, method: Method[Any, Any], plan: Plan[T]) -> Plan[T]:
        """Record one span for `plan`, a request that does its own retries."""
        return _traced_request(method, plan)


def traced_call(plan: Plan[T]) -> Plan[T]:
    """Run the I/O steps of one call of the client's API, with a tracing span for its requests."""
    call = _Call()
    try:
        result = yield from call.run(plan)
    except BaseException as failure:
        call.end(failure)
        raise
    call.end(None)
    return result


class _Failed(NamedTuple):
    """A request that has failed. Its span is an error only if its call fails for that reason."""

    span: trace.Span
    error: BaseException
    end_ns: int


class _Call:
    """Decides which requests of one call have spans, and which of those are errors."""

    def __init__(self) -> None:
        self.round = 0
        self._read_rounds: set[int] = set()
        self._write_rounds: set[int] = set()
        self._failed: deque[_Failed] = deque()
        self._has_ended = False

    def run(self, plan: Plan[T]) -> Plan[T]:
        """Run the I/O steps of `plan`, so that its requests are traced as part of this call."""
        try:
            step = self._advance(plan.send, None)
            while True:
                if isinstance(step, Await | Pause | Receive):
                    self.round += 1
                elif continues_call(step):
                    step = step._replace(plan=self.run(step.plan))
                try:
                    result = yield step
                except BaseException as failure:  # noqa: BLE001 - the plan decides
                    step = self._advance(plan.throw, failure)
                else:
                    step = self._advance(plan.send, result)
        except StopIteration as done:
            return cast("T", done.value)

    def _advance(self, resume: Callable[[Any], Step], outcome: object) -> Step:
        token = _current.set((self, threading.get_ident()))
        try:
            return resume(outcome)
        finally:
            _current.reset(token)
            # Avoid a reference cycle: an error's traceback refers to this frame.
            del outcome

    def admit(self, method: Method[Any, Any]) -> bool:
        """Count a request, and say whether it gets a span."""
        is_read = method.repeatable and not method.changes
        rounds = self._read_rounds if is_read else self._write_rounds
        if len(rounds) < (READ_ROUNDS if is_read else WRITE_ROUNDS):
            rounds.add(self.round)
        return self.round in rounds and not self._has_ended

    def request_failed(self, span: trace.Span, error: BaseException) -> None:
        """Keep a failed request's span open until it is known whether the whole call fails."""
        if isinstance(error, EtcdError):
            span.set_attribute("db.response.status_code", str(int(error.code)))
        self._failed.append(_Failed(span, error, clocks.time_ns()))
        # A write may go on after its caller has given up and the call has ended. Then end the span
        # right away.
        if self._has_ended:
            self.end(error)

    def end(self, failure: BaseException | None) -> None:
        """End the spans of this call's failed requests; `failure` is what the call raises."""
        self._has_ended = True
        # Ignore IndexError from an empty deque: a write that goes on in another thread after its
        # caller gave up may pop the last span at the same time.
        with suppress(IndexError):
            while True:
                failed = self._failed.popleft()
                if _has_caused(failed.error, failure):
                    kind = type(failed.error)
                    name = f"{kind.__module__}.{kind.__qualname__}"
                    failed.span.set_attribute("error.type", name)
                    failed.span.set_status(trace.StatusCode.ERROR)
                failed.span.end(failed.end_ns)


def _has_caused(error: BaseException, failure: BaseException | None) -> bool:
    while failure is not None and failure is not error:
        failure = failure.__context__
    return failure is error and not isinstance(error, GeneratorExit)


def _traced_request(method: Method[Any, Any], plan: Plan[T]) -> Plan[T]:
    call, thread = _current.get((None, 0))
    if call is None or thread != threading.get_ident() or not call.admit(method):
        return (yield from plan)
    # Advance the request to its first I/O step before starting the span. A request for a feature
    # that the server is known to lack raises there, and so leaves no span.
    first = next(plan)
    name = method.path.rpartition("/")[2]
    attributes = {"db.system.name": "pykvd", "db.operation.name": name}
    # The span is never made OpenTelemetry's current span, because the request may continue in
    # another thread or task.
    span = _tracer.start_span(name, kind=trace.SpanKind.CLIENT, attributes=attributes)
    began_in = call.round
    try:
        result = yield from _as_parent(span, plan, first)
    except BaseException as failure:
        call.request_failed(span, failure)
        raise
    finally:
        # A call that waits or polls gets spans only for its first few rounds of requests, and a
        # pause begins a new round. Restore the round number, so that the pauses between this
        # request's retries do not count.
        call.round = began_in
    span.end()
    return result


def _as_parent(span: trace.Span, plan: Plan[T], step: Step) -> Plan[T]:
    """Run a request's I/O steps from `step` on, adding the span's `traceparent` to each call."""
    headers: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(headers, trace.set_span_in_context(span))
    try:
        while True:
            if isinstance(step, Send | Open):
                step = step._replace(metadata=(*step.metadata, *headers.items()))
                _note_server(span, step.endpoint)
            elif continues_call(step):
                step = step._replace(plan=_as_parent(span, step.plan, next(step.plan)))
            try:
                result = yield step
            except BaseException as failure:  # noqa: BLE001 - the plan decides
                step = plan.throw(failure)
            else:
                step = plan.send(result)
    except StopIteration as done:
        return cast("T", done.value)


def _note_server(span: trace.Span, text: str) -> None:
    if span.is_recording() and text != IN_PROCESS:
        endpoint = Endpoint.parse(text)
        span.set_attribute("server.address", endpoint.path or endpoint.host)
        if not endpoint.path:
            span.set_attribute("server.port", endpoint.port)
