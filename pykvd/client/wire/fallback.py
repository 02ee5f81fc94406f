"""A transport that goes through the HTTP proxy, or directly if that has never worked.

A health check finds a route that works before a request is sent, so no request is sent twice.
"""

import threading
from collections.abc import Callable

from pykvd.client.transport import CallError, Metadata, Stream, Transport
from pykvd.client.wire.limits import CLOSED, NO_RESPONSE
from pykvd.client.wire.reconnecting import reconnect
from pykvd.common import clocks
from pykvd.common.etcd.methods import HEALTH_CHECK
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.status import DEADLINE, Code


class FallbackTransport:
    """A `Transport` that uses the HTTP proxy or a direct connection, whichever works.

    It keeps a route until a call gets no response. `open_proxied` may raise ValueError. A probe
    takes at most `dial_s` seconds. `objection` is a reason to try the direct route first, or empty.
    `warn` is told why the direct route is taken.

    The transports of one client share `proxy_has_worked`. Once it is set, a failure of the proxy is
    no reason to connect directly, because the same address may then be another cluster.
    """

    def __init__(
        self,
        direct: Transport,
        open_proxied: Callable[[], Transport],
        dial_s: float,
        objection: str,
        warn: Callable[[str], None],
        proxy_has_worked: threading.Event,
    ) -> None:
        self._direct = direct
        self._open_proxied = open_proxied
        self._dial_s = dial_s
        self._objection = objection
        self._warn = warn
        self._proxied: Transport | None = None
        self._chosen: Transport | None = None
        self._choosing = threading.Lock()
        self._proxy_has_worked = proxy_has_worked
        self._closed = False

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Make a unary call on the chosen route and return the reply; raises CallError."""
        route = self._chosen or self._choose(deadline)
        try:
            return route.unary(path, request, deadline, metadata)
        except CallError as failure:
            if failure.code in NO_RESPONSE:
                self._chosen = None
            raise

    def stream(self, path: str, deadline: float, metadata: Metadata) -> Stream:
        """Open a stream; always probes, because grpcio opens one even without a connection."""
        route = self._choose(deadline)
        try:
            return route.stream(path, deadline, metadata)
        # This way of connecting cannot open streams, as happens with the HTTP proxy's transport
        # (grpcio) under gevent. Record that, so that a direct connection is preferred next time.
        except CallError as failure:
            self._objection = failure.message
            raise

    def reconnect(self) -> None:
        """Let later calls use a new connection, on both routes."""
        reconnect(self._direct)
        if proxied := self._proxied:
            reconnect(proxied)

    def close(self) -> None:
        """End all calls."""
        self._closed = True
        self._direct.close()
        if proxied := self._proxied:
            proxied.close()

    def _choose(self, deadline: float) -> Transport:
        left = min(max(0.0, deadline - clocks.monotonic()), threading.TIMEOUT_MAX)
        taken: list[bool] = []
        try:
            # Take the lock and record that in one built-in call, so that no interrupt can come in
            # between.
            taken.extend(filter(None, map(self._choosing.acquire, [True], [left])))
            if not taken:
                raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=False)
            route = self._chosen = self._find(deadline)
            if route is not self._direct:
                self._objection = ""
                self._proxy_has_worked.set()
            # The direct route works and the HTTP proxy never has, so drop the proxy's transport.
            elif self._proxied and not self._proxy_has_worked.is_set():
                # Close the proxy's transport, or grpcio would keep dialling.
                self._proxied.close()
                self._proxied = None
            objection = self._objection
        finally:
            if taken:
                self._choosing.release()
        if objection:
            self._warn(objection)
        return route

    def _find(self, deadline: float) -> Transport:
        order = ["direct", "proxy"] if self._objection else ["proxy", "direct"]
        if self._proxy_has_worked.is_set() and not self._objection:
            order = ["proxy"]
        failures: dict[str, CallError] = {}
        while order:
            name = order.pop(0)
            try:
                route = self._direct if name == "direct" else self._through_proxy()
                now = clocks.monotonic()
                _probe(route, now + min(self._dial_s, (deadline - now) / (len(order) + 1)))
            except CallError as failure:
                if self._closed:
                    raise CallError(Code.CANCELLED, CLOSED, sent=False) from None
                failures[name] = failure
                if order == ["direct"] and failure.code == Code.DEADLINE_EXCEEDED:
                    # The direct connection has timed out too, so try the HTTP proxy once more: it
                    # may only have been slow, and grpcio has kept connecting to it in the
                    # background.
                    order.append("proxy")
            else:
                if "proxy" in failures:
                    self._objection = failures["proxy"].message
                return route
        late = clocks.monotonic() >= deadline - TIMER_SLACK_S
        code = Code.DEADLINE_EXCEEDED if late else Code.UNAVAILABLE
        text = f"through HTTPS_PROXY: {failures['proxy'].message}"
        if "direct" in failures:
            text = f"{failures['direct'].message}; {text}"
        absent = all(each.absent for each in failures.values())
        raise CallError(code, text, sent=False, absent=absent)

    def _through_proxy(self) -> Transport:
        try:
            self._proxied = self._proxied or self._open_proxied()
        except (OSError, ValueError) as error:
            raise CallError(Code.UNAVAILABLE, str(error), absent=True) from None
        if self._closed:  # closed while opening
            self._proxied.close()
        return self._proxied


def _probe(route: Transport, deadline: float) -> None:
    """Raise CallError unless a server responds on this route; a refusal is a response too."""
    try:
        route.unary(HEALTH_CHECK, b"", deadline, ())
    except CallError as failure:
        if failure.code in NO_RESPONSE:
            raise
