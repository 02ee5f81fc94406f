"""The choice between proxy and direct route, in cases that real sockets show only by timing."""

import time
from threading import Event
from unittest.mock import Mock

import pytest

from pykvd.client.transport import CallError
from pykvd.client.wire.fallback import FallbackTransport
from pykvd.common.status import Code

LATE = CallError(Code.DEADLINE_EXCEEDED, "late")


@pytest.fixture
def routes():
    direct, proxied = Mock(), Mock()
    return direct, proxied, FallbackTransport(direct, lambda: proxied, 3, "", Mock(), Event())


def test_a_call_retries_a_slow_http_proxy_after_the_direct_connection_also_times_out(routes):
    direct, proxied, transport = routes
    direct.unary.side_effect = LATE
    proxied.unary.side_effect = [LATE, CallError(Code.UNIMPLEMENTED, "no health"), b"reply"]
    assert transport.unary("/put", b"", time.monotonic() + 60, ()) == b"reply"


def test_after_grpcio_fails_to_open_a_stream_the_next_stream_bypasses_the_proxy(routes):
    direct, proxied, transport = routes
    proxied.stream.side_effect = CallError(Code.UNAVAILABLE, "gevent", sent=False)
    with pytest.raises(CallError):
        transport.stream("/watch", time.monotonic() + 60, ())
    assert transport.stream("/watch", time.monotonic() + 60, ()) is direct.stream.return_value
    proxied.close.assert_not_called()  # it may still carry calls


def test_after_the_proxy_has_worked_for_one_endpoint_none_is_dialled_directly():
    direct, proxied, has_worked = Mock(), Mock(), Event()
    first, second = (
        FallbackTransport(direct, lambda: proxied, 3, "", Mock(), has_worked) for _ in range(2)
    )
    first.unary("/put", b"", time.monotonic() + 60, ())
    proxied.unary.side_effect = CallError(Code.UNAVAILABLE, "403")
    with pytest.raises(CallError):
        first.unary("/put", b"", time.monotonic() + 60, ())
    for transport in (first, second):
        with pytest.raises(CallError, match="through HTTPS_PROXY: 403") as raised:
            transport.unary("/put", b"", time.monotonic() + 60, ())
        assert not raised.value.sent
    direct.unary.assert_not_called()
