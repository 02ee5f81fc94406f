"""Translates gRPC's errors of failed calls to the texts of etcd's client."""

import re

import grpc

from pykvctl.connection.endpoints import Endpoint
from pykvd.client.transport import CallError
from pykvd.status import Code

# Beginnings of the descriptions of calls that never left this process.
_NEVER_SENT = (
    "failed to connect to all addresses",
    "errors resolving ",
    "DNS resolution failed",
    "empty address list",
)
_NOT_FOUND = re.compile(r"Domain name not found|NODATA|[Nn]ame or service not known|DNS")
_TLS = re.compile(r"[Hh]andshak|SSL|TLS|CERTIFICATE|peer name", re.ASCII)
_UNTRUSTED = re.compile(r"CERTIFICATE_VERIFY_FAILED")
_KEY_USAGE = re.compile(r"KEY_USAGE|certificate purpose")
_DIAL = re.compile(r'desc = "(?:transport: (?:Error while dialing: )?)?(.*)"$')
_PLACE = re.compile(r"^[A-Z_]+: (?:ipv[46]|unix):\S+: ")


def describe(error: grpc.RpcError, endpoint: Endpoint) -> CallError:
    """The failure as etcd's client would word it."""
    assert isinstance(error, grpc.Call)
    code = Code(error.code().value[0])
    details = error.details() or ""
    if code == Code.DEADLINE_EXCEEDED and not details.startswith("etcdserver: "):
        return CallError(code, "context deadline exceeded")
    if details.startswith(_NEVER_SENT):
        text = f'connection error: desc = "{_dial_text(details, endpoint)}"'
        return CallError(code, text, sent=False)
    return CallError(code, details)


def is_about_key_usage(error: grpc.RpcError) -> bool:
    """Whether gRPC refused the server's certificate for a key usage that Go may accept."""
    assert isinstance(error, grpc.Call)
    return bool(_KEY_USAGE.search(error.details() or ""))


def handshake_failure(reason: str) -> CallError:
    """The failure of a call whose connection was refused in the TLS handshake."""
    text = f'connection error: desc = "transport: authentication handshake failed: {reason}"'
    return CallError(Code.UNAVAILABLE, text, sent=False)


def reason_of(details: str) -> str:
    """The reason why a server could not be reached, without gRPC's own text."""
    dialled = _DIAL.search(details)
    return dialled[1] if dialled else details


def _dial_text(details: str, endpoint: Endpoint) -> str:
    network = "unix" if endpoint.target.startswith("unix:") else "tcp"
    where = f"transport: Error while dialing: dial {network} {endpoint.address}"
    if "Connection refused" in details:
        return f"{where}: connect: connection refused"
    if "No such file or directory" in details:
        return f"{where}: connect: no such file or directory"
    if network == "tcp" and ":" not in endpoint.address:
        where = "transport: Error while dialing: dial tcp"
        return f"{where}: address {endpoint.address}: missing port in address"
    if details.startswith("errors resolving ") or _NOT_FOUND.search(details):
        host = endpoint.address.rpartition(":")[0]
        return f"transport: Error while dialing: dial {network}: lookup {host}: no such host"
    if _UNTRUSTED.search(details):
        reason = "tls: failed to verify certificate: x509: certificate signed by unknown authority"
        return f"transport: authentication handshake failed: {reason}"
    if "TSI_DATA_CORRUPTED" in details:
        # An alert after the handshake: with TLS 1.3 that is how a server asks for a certificate.
        return "error reading server preface: remote error: tls: certificate required"
    reason = _PLACE.sub("", details.rpartition("last error: ")[2])
    if _TLS.search(details):
        if "onnection reset" in details or "ocket closed" in details:
            reason = "EOF"
        return f"transport: authentication handshake failed: {reason}"
    if "onnection reset" in details or "ocket closed" in details:
        return "error reading server preface: EOF"
    return f"transport: {reason}"
