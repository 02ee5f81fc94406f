"""The client of the commands: the plans of `pykvd.client`, with etcdctl's errors.

`pykvd.client` chooses the endpoint, retries, logs in and resumes watches. A call goes to the
endpoint that responded last; while none can be reached, all are tried in turn until its deadline.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from functools import cache
from typing import TYPE_CHECKING, TypeVar

from google.protobuf.message import Message

from pykvctl.connection.attempts import Attempts, OutageTracker, Tell, request_error
from pykvctl.connection.endpoints import Endpoint, parse_endpoint
from pykvctl.connection.transport import FlagTransport, uses_tls
from pykvctl.errors import CommandError, RequestError
from pykvctl.options.global_flags import GlobalFlags
from pykvd.client.core.engine import Engine, later_message
from pykvd.client.core.login import Refusals
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Plan, Send
from pykvd.client.errors import EtcdError
from pykvd.client.inputs.arguments import MAX_REQUEST_BYTES, MAX_SECONDS
from pykvd.client.inputs.requests import puts_of, ttl_of
from pykvd.client.sync.runner import Runner
from pykvd.client.transport import CallError, Metadata, decode
from pykvd.client.wire.proxy import Router
from pykvd.common.etcd.methods import AUTHENTICATE, RANGE, Method, Req, Resp
from pykvd.common.gotext.durations import SECOND
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client import AsyncClient
    from pykvd.client.transport import AsyncTransport

T = TypeVar("T")

#: The shortest timeout that a flag can name, in seconds; it expires before a call is sent.
NANOSECOND = 1e-9
SEND_LIMIT_BYTES = 2 * 1024 * 1024


class Client:
    """Calls the API through the first endpoint that responds.

    `on_failure` is called with the method, the peer or "", and the error of each unary call that
    failed, `on_waiting` once in each outage that lasts longer than the dial timeout.
    """

    def __init__(
        self,
        endpoints: list[Endpoint],
        flags: GlobalFlags,
        router: Router,
        credentials: tuple[str, str] | None,
        on_failure: Callable[[str, str, RequestError], None],
        on_waiting: Tell,
    ) -> None:
        self.endpoints = endpoints
        self.flags = flags
        self._router = router
        if flags.cacert or flags.cert or flags.key:
            from pykvctl.connection.tls import check_files  # noqa: PLC0415  # slow to import

            check_files(flags)
        self._credentials = credentials
        self._on_failure = on_failure
        self._on_waiting = on_waiting
        self._only: str | None = None
        self._outage = self._track_outages()
        self._outages = {"": self._outage}
        """This client's tracker, and per endpoint that of the latest client made by `only`."""
        self._send_limit = flags.max_request_bytes or SEND_LIMIT_BYTES
        self.engine = Engine(
            Pool([endpoint.text for endpoint in endpoints], waits=True, stays=True),
            login=credentials,
            timeout=math.inf,
            max_request_bytes=self._send_limit,
            identifies=True,
        )
        self.out_of_space: dict[str, bytes] = {}
        """The last request of each method that failed with "database space exceeded"."""
        self.runner = Runner(self._dial)

    def _dial(self, text: str) -> FlagTransport:
        return FlagTransport(parse_endpoint(text), self.flags, self._router, self.out_of_space)

    def enter_namespace(self, prefix: bytes) -> None:
        """From now on, prepend `prefix` to the keys of `unary` calls, watches and plans only.

        A plan is an operation of the client library, written as a generator
        (`client/core/steps.py`).
        """
        from pykvd.client.core.view import in_namespace  # noqa: PLC0415  # seldom used

        self.engine = in_namespace(self.engine, prefix)

    def only(self, endpoint: Endpoint) -> "Client":
        """Return a copy of this client that sends all its calls to one endpoint."""
        # Raises UnicodeEncodeError, which ends the command, if the endpoint is not valid UTF-8.
        endpoint.text.encode()
        client = copy(self)
        client.endpoints = [endpoint]
        client._only = endpoint.text
        client._outage = self._outages[endpoint.text] = client._track_outages()
        return client

    def _track_outages(self) -> OutageTracker:
        addresses = {endpoint.address for endpoint in self.endpoints}
        return OutageTracker(len(addresses), self.flags.dial_timeout / SECOND, self._on_waiting)

    def unreachable(self) -> dict[str, str]:
        """Why servers could not be reached at the last attempts, by address."""
        return {k: v for each in list(self._outages.values()) for k, v in each.reasons().items()}

    def asynchronous(self, max_request_bytes: int = MAX_REQUEST_BYTES) -> "AsyncClient":
        """A client of the same endpoints for an event loop: for thousands of calls a second.

        Raises CommandError for invalid endpoints.
        """
        from pykvctl.connection.tls import tls_settings  # noqa: PLC0415
        from pykvd.client import AsyncClient  # noqa: PLC0415  # seldom used

        user, password = self._credentials or (None, None)
        try:
            return AsyncClient(
                self.direct_urls(),
                tls=tls_settings(self.flags),
                user=user,
                password=password,
                max_request_bytes=max_request_bytes,
            )
        except ValueError as error:
            raise CommandError(str(error)) from None

    def transports(self) -> "list[AsyncTransport]":
        """The transports of the endpoints; raises CommandError for invalid endpoints."""
        from pykvctl.connection.tls import tls_settings  # noqa: PLC0415
        from pykvd.client.inputs.settings import locate  # noqa: PLC0415  # seldom used
        from pykvd.client.wire.asynchronous import AsyncioTransport  # noqa: PLC0415

        tls = tls_settings(self.flags)
        try:
            found = [locate(url, tls) for url in self.direct_urls()]
        except ValueError as error:
            raise CommandError(str(error)) from None
        return [AsyncioTransport(*address) for address in found]

    def direct_urls(self) -> list[str]:
        """Return the endpoints' URLs for an asyncio client, which cannot use a proxy.

        Raises CommandError for --proxy=always.
        """
        if self.flags.proxy == "always":
            raise CommandError("--proxy=always: this command can only connect directly")
        return [self.url(endpoint) for endpoint in self.endpoints]

    def url(self, endpoint: Endpoint) -> str:
        """The endpoint with the scheme that the flags imply."""
        secure = uses_tls(endpoint, self.flags)
        if endpoint.target.startswith("unix:"):
            return f"{'unixs' if secure else 'unix'}:{endpoint.address}"
        return f"{'https' if secure else 'http'}://{endpoint.target}"

    def close(self) -> None:
        """Close all connections."""
        self.runner.close(self.engine.shut_watches)

    def skip_silent(self, timeout_s: float) -> None:
        """Rotate `endpoints`, so that all calls begin at an endpoint that responds."""
        if len(self.endpoints) > 1:
            from pykvctl.connection.racing import first_to_respond  # noqa: PLC0415

            texts = [endpoint.text for endpoint in self.endpoints]
            first = first_to_respond(self.runner, texts, min(max(timeout_s, 0), MAX_SECONDS))
            self.endpoints = self.endpoints[first:] + self.endpoints[:first]
            self.engine.pool.replace(endpoint.text for endpoint in self.endpoints)

    def authenticate(self, timeout_s: float) -> None:
        """Get a token for the user; without a user, or while auth is off, calls carry none."""
        if not self.engine.has_login:
            return
        deadline = self.engine.deadline(seconds(timeout_s))
        attempts = Attempts(self._outage, deadline)
        with self._reported(AUTHENTICATE.path, attempts):
            if not self._run(self.engine.metadata(deadline), attempts) and attempts.failure:
                # The login was refused because auth is off. Calls work without a token, but etcdctl
                # logs the refusal, so do the same.
                error = request_error(attempts.failure)
                self._on_failure(AUTHENTICATE.path, attempts.address, error)

    def unary(
        self,
        method: Method[Req, Resp],
        request: Req,
        timeout_s: float | None,
        *,
        quiet: bool = False,
        may_refuse: bool = False,
    ) -> Resp:
        """Make a unary call and return its response; raises RequestError.

        With `timeout_s` None it waits for a server for ever. `quiet` logs no failure and prints no
        notice, for callers that expect failures. With `may_refuse` only the server's refusals are
        left to the caller.
        """
        timeout = seconds(timeout_s)
        attempts = Attempts(self._outage, self.engine.deadline(timeout), quiet=quiet)
        with self._reported(method.path, attempts, quiet=quiet, may_refuse=may_refuse):
            size = request.ByteSize()
            if size > self._send_limit:
                text = f"trying to send message larger than max ({size} vs. {self._send_limit})"
                raise RequestError("ResourceExhausted", text)
            if any(map(ttl_of, puts_of(request))):
                from pykvd.client.services import expiring  # noqa: PLC0415  # slow to import

                plan = expiring.write(self.engine, method, request, timeout)
            else:
                plan = self.engine.call(method, request, timeout, self._only)
            response = self._run(plan, attempts)
            _check_response(request, response)
            return response

    def check_readable(self, key: bytes, timeout_s: float | None) -> None:
        """Check that a key can be read, and else fail with the error and log line of `get`.

        Commands call this before a plan whose own calls log nothing.
        """
        self.unary(RANGE, rpc.RangeRequest(key=key, count_only=True), timeout_s)

    def ask_once(
        self, method: Method[Req, Resp], request: Req, timeout_s: float, extra: Metadata = ()
    ) -> Resp:
        """Send a request to the first endpoint, and retry only if the auth token is refused.

        Raises RequestError, which is not logged.
        """
        endpoint = self.endpoints[0].text
        deadline = self.engine.deadline(seconds(timeout_s))

        def ask() -> Plan[Resp]:
            data = request.SerializeToString()
            refusals = Refusals(self.engine.login, endpoint)
            while True:
                token = yield from self.engine.metadata(deadline, endpoint)
                try:
                    reply = yield Send(endpoint, method.path, data, deadline, token + extra)
                except CallError as failure:
                    if not refusals.should_retry(failure, token, deadline):
                        raise
                else:
                    return decode(method.response, reply)

        try:
            return self.runner.run(ask())
        except (CallError, EtcdError) as failure:
            raise request_error(failure) from None

    def download(
        self,
        method: Method[Req, Resp],
        request: Req,
        timeout_s: float | None,
        *,
        reach_s: float,
        before: Callable[[str, Metadata, float], Plan[None]] | None = None,
    ) -> Iterator[Resp]:
        """Yield the responses of a server stream; raises RequestError.

        `timeout_s` limits the whole stream, `reach_s` the search for an endpoint that can be
        reached. For `before` see `Engine.download`.
        """
        timeout = seconds(timeout_s)
        deadline = self.engine.deadline(timeout)
        start = self.engine.download(
            method, request, timeout, self._only, seconds(reach_s), before, large_messages=True
        )
        stream, data = self.run(start, deadline)
        try:
            while data is not None:
                yield decode(method.response, data)
                data = self.run(later_message(stream, deadline), deadline)
        except CallError as failure:
            raise request_error(failure) from None
        finally:
            stream.close()

    def renew(
        self, lease_id: int, timeout_s: float | None, ttl: int = 0
    ) -> rpc.LeaseKeepAliveResponse:
        """Renew a lease, whose `ttl` may be known. Raises RequestError.

        The TTL in the response is 0 if the lease is gone.
        """
        from pykvd.client.services import leases  # noqa: PLC0415  # slow to import, and seldom used

        timeout = seconds(timeout_s)
        renewed = leases.keep_alive(self.engine, lease_id, timeout, ttl or leases.ASSUMED_TTL)
        return self.run(renewed, self.engine.deadline(timeout))

    def run(self, plan: Plan[T], deadline: float = math.inf) -> T:
        """Run a plan (a `pykvd.client` call as a generator) and return its result.

        Raises RequestError.
        """
        return self._run(plan, Attempts(self._outage, deadline))

    def run_logged(self, plan: Plan[T], path: str, *, may_refuse: bool = False) -> T:
        """Run a `pykvd.client` call, and log its failure under the gRPC method `path`.

        See `unary` for `may_refuse`.
        """
        attempts = Attempts(self._outage)
        with self._reported(path, attempts, may_refuse=may_refuse):
            return self._run(plan, attempts)

    def _run(self, plan: Plan[T], attempts: Attempts) -> T:
        try:
            return self.runner.run(attempts.follow(plan))
        except EtcdError as error:
            raise attempts.explain(error) from None

    @contextmanager
    def _reported(
        self, path: str, attempts: Attempts, *, quiet: bool = False, may_refuse: bool = False
    ) -> Iterator[None]:
        try:
            yield
        except RequestError as error:
            if not quiet and (error.is_unanswered or not may_refuse):
                self._on_failure(path, attempts.address, error)
            raise


def seconds(timeout_s: float | None) -> float | None:
    """Convert a timeout to the form that `pykvd.client` takes."""
    return None if timeout_s is None else min(max(timeout_s, NANOSECOND), MAX_SECONDS)


def _check_response(request: Message, response: Message) -> None:
    """Reject a transaction's response whose operations differ from those that were requested."""
    if isinstance(request, rpc.TxnRequest) and isinstance(response, rpc.TxnResponse):
        holds = response.succeeded or not request.compare
        branch = request.success if holds else request.failure
        asked = [_kind(op.WhichOneof("request")) for op in branch]
        if asked != [_kind(op.WhichOneof("response")) for op in response.responses]:
            raise RequestError("Internal", "the response does not match the request")


@cache
def _kind(field: str | None) -> str:
    return (field or "").partition("_")[2]
