"""Rewrites connection errors to the texts of etcd's client."""

import re

from pykvctl.connection.endpoints import Endpoint
from pykvd.client.transport import CallError
from pykvd.common.status import CANNOT_CONNECT, DEADLINE, Code

#: The error text of etcd's client when plain text is sent to a TLS port.
HUNG_UP = "error reading server preface: EOF"
_PROXIED = "; through HTTPS_PROXY: "
_DIAL = "transport: Error while dialing: dial {network}"
_HANDSHAKE = "transport: authentication handshake failed: "
_UNTRUSTED = _HANDSHAKE + "tls: failed to verify certificate: x509: "
#: Maps patterns of the connection errors of both transports to etcd's texts for them. The first
#: pattern that matches is used.
_TEXTS = (
    (r"^lookup \S+: (?!no such host)", _DIAL + ": {reason}"),
    ("Connection refused", _DIAL + " {address}: connect: connection refused"),
    ("No such file or directory", _DIAL + " {address}: connect: no such file or directory"),
    ("^address ", _DIAL + ": {reason}"),
    (r"Errno -\d|resolving|DNS", _DIAL + ": lookup {host}: no such host"),
    ("local issuer|self.signed", _UNTRUSTED + "certificate signed by unknown authority"),
    ("(?<=certificate verify failed: )[^(]*[^( ]", _UNTRUSTED + "{found}"),
    (
        "asks for a client cert",
        "error reading server preface: remote error: tls: certificate required",
    ),
    ("right after the TLS handshake.*", HUNG_UP + " {found}"),
    ("no TLS handshake", _HANDSHAKE + "EOF"),
    ("the connection was lost|Socket closed", HUNG_UP),
    ("SSL|[Hh]andshake|our certificate", _HANDSHAKE + "{reason}"),
    (r"(?<=\] ).*", _DIAL + " {address}: connect: {found}"),
)


def reworded(failure: CallError, endpoint: Endpoint) -> CallError:
    """Give a connection error etcd's text; other failures stay unchanged."""
    if failure.sent or not failure.message.startswith(CANNOT_CONNECT):
        return failure
    if failure.code == Code.DEADLINE_EXCEEDED:
        return CallError(failure.code, DEADLINE, sent=False)
    reasons = failure.message.replace(f"{CANNOT_CONNECT} {endpoint.text}: ", "").split(_PROXIED)
    reason = _PROXIED.join(_dial_text(each, endpoint) for each in reasons)
    text = f'connection error: desc = "{reason}"'
    return CallError(failure.code, text, sent=False)


def reason_of(details: str) -> str:
    """The reason why a server could not be reached, without the text around it."""
    dialled = re.search(r'desc = "(?:transport: (?:Error while dialing: )?)?(.*)"$', details)
    return dialled[1] if dialled else details


def _dial_text(reason: str, endpoint: Endpoint) -> str:
    for pattern, text in _TEXTS:
        if found := re.search(pattern, reason):
            return text.format(
                network="unix" if endpoint.target.startswith("unix:") else "tcp",
                address=endpoint.address,
                host=endpoint.address.rpartition(":")[0],
                reason=reason,
                found=found[0],
            )
    return f"transport: {reason}"
