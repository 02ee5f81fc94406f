"""Explains why a connection failed, without `ssl`, which takes long to import."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from pykvd.client.transport import CallError
from pykvd.client.wire.limits import GONE
from pykvd.common import clocks
from pykvd.common.hints import AFTER_HANDSHAKE, USE_OPEN, with_hint
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.sockets.racing import PartlyRefusedError
from pykvd.common.status import CANNOT_CONNECT, Code

if TYPE_CHECKING:
    from pykvd.client.wire.endpoint import Endpoint

_REFUSALS: Final = {
    "CERTIFICATE_EXPIRED": "it has expired",
    "CERTIFICATE_REVOKED": "it is revoked",
    "UNKNOWN_CA": "unknown authority",
    "BAD_CERTIFICATE": "bad certificate",
    "CERTIFICATE_UNKNOWN": "bad certificate",
    "UNSUPPORTED_CERTIFICATE": "unsupported certificate",
    "ACCESS_DENIED": "access denied",
    "CERTIFICATE_REQUIRED": "",
}
"""What a server's alert says about our certificate, by the end of OpenSSL's name for it."""
#: OpenSSL's names for a response that is no TLS record.
_NOT_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")


class PermanentDialError(OSError):
    """Raised if a dial has failed in a way that no later attempt can mend."""


def reason(error: BaseException) -> str:
    """Say why a connection failed, never with an empty text."""
    name = getattr(error, "reason", None)  # of an ssl.SSLError
    if isinstance(name, str) and "_ALERT_" in name:
        words = _REFUSALS.get(name.partition("_ALERT_")[2])
        if words == "":
            return "the server asks for a client certificate"
        if words is not None:
            return f"the server refused our certificate: {words}"
    if isinstance(error, TimeoutError) and not error.args:
        return "no answer in time"
    return str(error) or type(error).__name__


def dial_reason(error: BaseException, *, secure: bool) -> str:
    """Say why a new connection failed, with a hint if the port may speak another protocol.

    Servers silently close a connection with the wrong protocol.
    """
    if secure and (
        isinstance(error, ConnectionResetError) or getattr(error, "reason", "") in _NOT_TLS
    ):
        return "no TLS handshake; if this is a plain-text port, use http:// or leave out tls"
    if secure and str(error) == GONE:
        return f"{GONE} {AFTER_HANDSHAKE}"
    if not secure and str(error).startswith(GONE):
        return (
            f"{GONE} at once; if this is a TLS port, use https:// or tls=TLS(...); if not, the "
            "server may be at its limit of connections, or down behind a proxy"
        )
    return reason(error)


def dial_failure(error: OSError, endpoint: Endpoint, deadline: float, *, secure: bool) -> CallError:
    """The error of a call that got no connection."""
    text = f"{CANNOT_CONNECT} {endpoint.text}: {dial_reason(error, secure=secure)}"
    if endpoint.text.endswith(".pykvd") or os.path.isdir(endpoint.text):
        text = with_hint(text, USE_OPEN)
    # Report a timeout at the caller's own deadline as DEADLINE_EXCEEDED, so that the caller can
    # prefer an earlier attempt's more informative error.
    late = isinstance(error, TimeoutError) and clocks.monotonic() >= deadline - TIMER_SLACK_S
    code = Code.DEADLINE_EXCEEDED if late else Code.UNAVAILABLE
    permanent = isinstance(error, PermanentDialError)
    return CallError(code, text, sent=False, absent=_nothing_listens(error), permanent=permanent)


def _nothing_listens(error: OSError) -> bool:
    if isinstance(error, FileNotFoundError):
        # Only a missing unix socket means that no server listens. Its error has no filename, unlike
        # that of a missing certificate.
        return error.filename is None
    return isinstance(error, ConnectionRefusedError) and not isinstance(error, PartlyRefusedError)
