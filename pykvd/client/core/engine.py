"""The client without I/O: plans of single calls.

The plans choose the endpoint, retry a call until its deadline if that is safe, and log in when
necessary.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from pykvd.client import errors
from pykvd.client.core import health, identity, methods, retry
from pykvd.client.core.attempts import Attempts
from pykvd.client.core.continuity import SeenRevisions
from pykvd.client.core.deleted_ranges import DeletedRanges
from pykvd.client.core.failures import kind_of
from pykvd.client.core.login import Login, as_metadata
from pykvd.client.core.recent import Recent
from pykvd.client.core.steps import Detach, Open, Pause, Receive, mapped
from pykvd.client.inputs import arguments
from pykvd.client.runtime.forking import PerProcess
from pykvd.client.runtime.log import logger
from pykvd.client.runtime.nesting import depth
from pykvd.client.runtime.threads import in_greenlet
from pykvd.client.transport import CallError
from pykvd.common import clocks
from pykvd.common.etcd.methods import IDENTIFIED, LARGE_MESSAGES
from pykvd.common.status import DEADLINE, Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.methods import Method, Req, Resp
    from pykvd.client.core.namespace import Namespace
    from pykvd.client.core.pool import Pool
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.core.watch_multiplexer import Watches
    from pykvd.client.transport import AsyncStream, Metadata, Stream
    from pykvd.common.clocks import Duration

DEFAULT_TIMEOUT: Final = 10.0
"""Seconds for a call; servers time out after seven."""
SYNC_TIMEOUT: Final = 2.0
"""Seconds that a call may spend on updating the endpoints."""
SHORTEST_TIMEOUT: Final = 0.001
"""Seconds for a call whose deadline has passed already."""
LOGIN_PAUSE: Final = 0.01
"""Seconds between checks whether another call has logged in."""


class Engine(PerProcess):
    """Builds each call as a generator of I/O steps (a plan), for the blocking or asyncio client."""

    #: The namespace (a prefix added to every key) in which this engine works; set only in the
    #: engines that `core.view` creates.
    namespace: Namespace | None = None
    #: Called for each lease or key that must end when this process does; assigned by `pykvd.open`,
    #: `pykvctl lock` and `pykvctl elect`. Its arguments: the lease's id; the key's create revision,
    #: or 0 for the whole lease; and a function that says whether the key or lease has ended
    #: already.
    on_owned: Callable[[int, int, Callable[[], bool]], None] | None = None
    #: Returns the user's name, from the login or the certificate; empty if it is not known.
    #: Assigned by `settings.make_engine`, and by `pykvctl queue`.
    user: Callable[[], str] = str

    def __init__(
        self,
        pool: Pool,
        *,
        login: tuple[str, str] | None = None,
        timeout: float = DEFAULT_TIMEOUT,
        max_request_bytes: int = arguments.MAX_REQUEST_BYTES,
        sync_interval: float | None = None,
        clock: Callable[[], float] | None = None,
        signal: Callable[[], Signal] = threading.Event,
        identifies: bool | Callable[[], bool] = False,
    ) -> None:
        """Set up endpoints, login and limits; `identifies` makes retried writes apply only once.

        See ADR 20 for how servers recognize a retry.

        If `identifies` is a function, it is asked before each write.
        """
        self._identifies = identifies if callable(identifies) else lambda: identifies
        self.pool = pool
        self.signal = signal
        """Makes an event for which plans can wait."""
        self.clock = clock or clocks.monotonic
        self.login = None if login is None else Login(*login, self.clock)
        self.timeout = timeout
        """Seconds for a call that names no timeout."""
        self._max_request_bytes = max_request_bytes
        self._sync_interval = sync_interval
        self._sync_due = self.clock() if sync_interval is not None else math.inf
        self.seen = SeenRevisions()
        self.deleted_ranges = DeletedRanges()
        self.renewal_durations: deque[float] = deque(maxlen=4)
        """The seconds that the latest successful attempts to renew leases took."""
        # The two caches below serve all namespaces of the client, so the keys and names in them
        # include their namespace's prefix.
        self.warned: Recent[tuple[str, bytes], bool] = Recent(1024)
        """The kind of each misuse that was reported, and the recipe's name."""
        self.touch_leases: Recent[tuple[bytes, int], tuple[int, int]] = Recent(65_536)
        """With etcd's calls, the last two leases of `touch` for a key and a time to live."""
        super().__init__()

    def _begin(self) -> None:
        #: The watch streams. Greenlets and OS threads cannot share one, nor can a signal handler
        #: and the client call that it has interrupted. So the dict's key is a pair: whether the
        #: caller is a greenlet, and how many interrupted calls lie below it (`nesting.depth`).
        self._watches: dict[tuple[bool, int], Watches] = {}
        self._are_watches_shut = False
        self._logging_in: set[str | None] = set()
        """The `issuer` of each login that is under way."""
        self._writers = identity.WriteIdentities()

    @property
    def writers(self) -> identity.WriteIdentities:
        """The writer ids of this process, by which servers recognize a retry and apply it once."""
        self._check_process()
        return self._writers

    @property
    def watches(self) -> Watches:
        """The watches of this process."""
        self._check_process()
        key = in_greenlet(), depth.get()
        return self._watches.get(key) or self._make_watches(key)

    def _make_watches(self, key: tuple[bool, int]) -> Watches:
        # Imported late, because most commands of pykvctl need no watches. A `Client` has loaded the
        # module already.
        from pykvd.client.core.watch_multiplexer import Watches  # noqa: PLC0415

        watches = self._watches.setdefault(key, Watches(self, self.signal))
        if self._are_watches_shut:
            watches.shut()
        return watches

    def shut_watches(self) -> None:
        """Make all callers that wait for watch events raise ClientClosed, now and later.

        This does not create `Watches` if the client has never used it.
        """
        self._check_process()
        self._are_watches_shut = True
        for (is_green, _), watches in self._watches.copy().items():
            if is_green == in_greenlet():
                watches.shut()

    def deadline(self, timeout: Duration | None) -> float:
        """The deadline of a call with this timeout; None means the client's timeout."""
        if timeout is None:
            return self.clock() + self.timeout
        return self.clock() + arguments.seconds("timeout", timeout)

    def left(self, deadline: float) -> float:
        """Convert a deadline to a call's timeout in seconds, clamped to the allowed range."""
        return min(max(deadline - self.clock(), SHORTEST_TIMEOUT), arguments.MAX_SECONDS)

    def timeout_until(self, deadline: float | None) -> float | None:
        """The timeout of one call within an operation's deadline; at most the client's timeout."""
        if deadline is None:
            return None
        return min(self.timeout, max(deadline - self.clock(), SHORTEST_TIMEOUT))

    def call(
        self,
        method: Method[Req, Resp],
        request: Req,
        timeout: Duration | None = None,
        endpoint: str | None = None,
        in_doubt: Callable[[], None] | None = None,
        extension: identity.Extension | None = None,
    ) -> Plan[Resp]:
        """Make a unary call, to `endpoint` if that is given; raises EtcdError.

        Arguments are checked at once, not when the plan is run. `in_doubt` is called after each
        attempt that failed and may still be carried out, also later; it may change the request for
        the next attempt. All attempts with one identity count as one.
        """
        if endpoint is not None:
            arguments.text("endpoint", endpoint)
        data = arguments.message(request, self._max_request_bytes)
        deadline = self.deadline(timeout)
        writes = (method.changes or not method.repeatable) and method.path in IDENTIFIED
        # A write identity lets the server answer a retry with the first attempt's response. A lease
        # grant gets none, because the lease in that response may have expired since.
        identified = writes and self._identifies() and method is not methods.GRANT
        attempts = Attempts(self, deadline, method, request, data, only=endpoint, on_doubt=in_doubt)
        attempts.identified = identified
        return self._call(attempts, extension)

    def _call(self, attempts: Attempts, extension: identity.Extension | None) -> Plan[Any]:
        if self._sync_interval and self.clock() >= self._sync_due:
            yield from self._sync_when_due(attempts.deadline)
        if attempts.identified:
            return (yield from identity.write(self, attempts, extension))
        if extension is not None:
            raise errors.Unimplemented(identity.ONLY_ETCD)
        return (yield from attempts.run(attempts.send))

    def member_time(self, timeout: Duration | None = None) -> Plan[float]:
        """Return a server's Unix time in seconds, or this host's if servers do not send theirs.

        A server sends its time with each ticket that the client fetches for retrying writes (see
        `identity.Ticket`). If all tickets have expired, this call fetches one. That also updates
        `writers.level`, the cluster's feature level, which comes in the same response.
        """
        writers = self.writers
        now = self.clock()
        # A list, because Python drops an interrupt that comes while it closes a generator.
        ends = [each.until for each in list(writers.tickets.values())]
        if self._identifies() and (writers.is_clock_rough or max(ends, default=now) <= now):
            attempts = Attempts(
                self, self.deadline(timeout), methods.RANGE, rpc.RangeRequest(), b""
            )
            yield from attempts.run(
                lambda endpoint, _: identity.fetch_ticket(self, endpoint, attempts.until),
                logs_in=False,
            )
        offset = writers.clock_offset
        return clocks.time_ns() / 1e9 if offset is None else self.clock() + offset

    def download(
        self,
        method: Method[Req, Resp],
        request: Req,
        timeout: Duration | None,
        only: str | None,
        reach: float | None = None,
        before: Callable[[str, Metadata, float], Plan[None]] | None = None,
        *,
        large_messages: bool = False,
    ) -> Plan[tuple[Stream | AsyncStream, bytes | None]]:
        """Open a server stream, and return it with its first message.

        Later messages come from `Receive`. `reach` bounds the search for a server, if a server may
        take longer for the first message. `before` precedes each attempt, and gets its endpoint,
        its metadata and its seconds. Ask for `large_messages` only if no timeout limits the wait
        for a single message, which takes longer on a slow link.
        """
        deadline = self.deadline(timeout)
        search = deadline if reach is None else self.deadline(reach)
        data = arguments.message(request, self._max_request_bytes)
        attempts = Attempts(self, search, method, request, data, only=only)
        extra = ((LARGE_MESSAGES, "true"),) if large_messages else ()

        def attempt(endpoint: str, metadata: Metadata) -> Plan[tuple[Any, bytes | None]]:
            if before:
                yield from before(endpoint, metadata, self.left(attempts.until))
            stream = yield Open(endpoint, method.path, attempts.until, metadata + extra)
            stream.send(data, last=True)
            until = attempts.until if reach is None else deadline
            return stream, (yield from _first(stream, until))

        return (yield from attempts.run(attempt))

    def as_request(self, method: Method[Any, Any], plan: Plan[Resp]) -> Plan[Resp]:  # noqa: ARG002
        """Return `plan` unchanged; `TracingEngine` overrides this to record it as one span."""
        return plan

    def probe(self, now: float) -> Plan[None]:
        """Start the endpoints' health probes that are due; a single endpoint is never probed."""
        for endpoint in self.pool.to_probe(now) if len(self.pool) > 1 else ():
            token = as_metadata(self.login.token) if self.login else ()
            yield Detach(health.probe(self.pool, endpoint, self.clock, token), expendable=True)

    def pick(self) -> Plan[str]:
        """The endpoint for a stream of watches or renewals."""
        now = self.clock()
        yield from self.probe(now)
        endpoint = self.pool.pick(now)
        self.pool.asked(endpoint, now)
        return endpoint

    def sync(self, timeout: Duration | None = None) -> Plan[list[str]]:
        """Switch to the client URLs that the members advertise, and return them."""
        request = rpc.MemberListRequest(linearizable=True)
        return mapped(self.call(methods.MEMBER_LIST, request, timeout), self._use_members)

    def _use_members(self, found: rpc.MemberListResponse) -> list[str]:
        voters = [member for member in found.members if not member.isLearner]
        urls = [url for member in voters for url in member.clientURLs]
        self.pool.replace(urls)
        return urls

    def _sync_when_due(self, deadline: float) -> Plan[None]:
        now = self.clock()
        assert self._sync_interval is not None
        self._sync_due = now + self._sync_interval
        timeout = min(SYNC_TIMEOUT, (deadline - now) / 2)
        with contextlib.suppress(errors.EtcdError):  # continue with the present endpoints
            yield from self.sync(max(timeout, SHORTEST_TIMEOUT))

    def metadata(self, deadline: float, only: str | None = None) -> Plan[Metadata]:
        """The metadata of a call; logs in first if necessary.

        `only` is the endpoint of a call that cannot go to another.
        """
        login = self.login
        if login is None:
            return ()
        while (token := login.own_tokens.get(only, login.token)) is None:
            issuer = only if only in login.own_tokens else None
            yield from self._log_in_once(login, issuer, deadline)
        return (("token", token),) if token else ()

    @property
    def max_request_bytes(self) -> int:
        """The size above which a request raises ValueError."""
        return self._max_request_bytes

    @property
    def has_login(self) -> bool:
        """Whether there is a user to log in."""
        return self.login is not None

    def _log_in_once(self, login: Login, issuer: str | None, deadline: float) -> Plan[None]:
        """Log in, or wait for another call that does: passwords are slow to check by design.

        `issuer` is the endpoint that needs a token of its own; None gets the token for all others.
        """
        self._check_process()
        if issuer in self._logging_in:
            if self.clock() >= deadline:
                raise errors.DeadlineExceeded("no login by the deadline")
            yield Pause(LOGIN_PAUSE)
            return
        try:
            self._logging_in.add(issuer)
            token = yield from self._log_in(login, issuer, deadline)
        except errors.EtcdError as error:
            logger().warning("cannot log in as %r: %s", login.user, error)
            raise
        else:
            if issuer is None:
                login.token = token
            else:
                login.own_tokens[issuer] = token
            if token:
                logger().info("logged in as %r", login.user)
        finally:
            self._logging_in.discard(issuer)

    def _log_in(self, login: Login, issuer: str | None, deadline: float) -> Plan[str]:
        request = rpc.AuthenticateRequest(name=login.user, password=login.password)
        data = request.SerializeToString()
        attempts = Attempts(self, deadline, methods.AUTHENTICATE, request, data, only=issuer)

        def attempt(endpoint: str, metadata: Metadata) -> Plan[str]:
            try:
                return str((yield from attempts.send(endpoint, metadata)).token)
            except CallError as failure:
                if kind_of(failure) is not errors.AuthNotEnabled:
                    raise
                return ""

        return (yield from attempts.run(attempt, logs_in=False))


def prefix_of(engine: Engine) -> bytes:
    """Return the namespace prefix that an engine puts before every key."""
    return engine.namespace.prefix if engine.namespace else b""


def _first(stream: Stream | AsyncStream, deadline: float) -> Plan[bytes | None]:
    try:
        message: bytes | None = yield Receive(stream, deadline)
    except TimeoutError:
        stream.close()
        raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
    except BaseException:
        stream.close()
        raise
    return message


def later_message(stream: Stream | AsyncStream, deadline: float | None) -> Plan[bytes | None]:
    """Wait for a further message of a download; None at its end. Raises EtcdError."""
    try:
        message: bytes | None = yield Receive(stream, deadline)
    except CallError as failure:
        raise retry.translate(failure, repeatable=True) from None
    except TimeoutError as timeout:
        raise errors.DeadlineExceeded(str(timeout)) from None
    return message
