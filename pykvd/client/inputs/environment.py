"""The arguments of a client from etcdctl's environment variables."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from pykvd.client.inputs.durations import parse_seconds
from pykvd.client.wire.limits import Times
from pykvd.client.wire.tls import TLS

if TYPE_CHECKING:
    from collections.abc import Mapping

PREFIX: Final = "ETCDCTL_"
#: Variables that raise an error. Ignoring them would reach another server, or act as another user,
#: than etcdctl does.
UNSUPPORTED: Final = ("DISCOVERY_SRV", "AUTH_JWT_TOKEN")
_TIMES: Final = {
    "DIAL_TIMEOUT": "dial",
    "KEEPALIVE_TIMEOUT": "keepalive_timeout",
    "KEEPALIVE_TIME": "keepalive_interval",
}
_BOOLS: Final = {"1": True, "t": True, "true": True, "0": False, "f": False, "false": False}


def client_arguments(environ: Mapping[str, str] | None) -> dict[str, Any]:
    """Return the arguments of a client from the ETCDCTL_ variables; empty ones count as unset.

    Raises a ValueError that names a wrong variable.
    """
    given = {
        name.removeprefix(PREFIX): value
        for name, value in (os.environ if environ is None else environ).items()
        if name.startswith(PREFIX) and value
    }
    for name in UNSUPPORTED:
        if name in given:
            raise ValueError(f"{PREFIX}{name}: the client library does not support it")
    found: dict[str, Any] = {**_login(given), "tls": _tls(given)}
    if "ENDPOINTS" in given:
        found["endpoints"] = given["ENDPOINTS"]
    if "COMMAND_TIMEOUT" in given:
        found["timeout"] = _seconds(given, "COMMAND_TIMEOUT")
    if times := {field: _seconds(given, name) for name, field in _TIMES.items() if name in given}:
        found["times"] = Times(**times)
    return found


def _login(given: Mapping[str, str]) -> dict[str, str]:
    if "USER" not in given:
        return {}
    if "PASSWORD" in given:
        return {"user": given["USER"], "password": given["PASSWORD"]}
    user, colon, password = given["USER"].partition(":")
    if not colon:
        raise ValueError(f"{PREFIX}USER: expected user:password, or {PREFIX}PASSWORD beside it")
    return {"user": user, "password": password}


def _tls(given: Mapping[str, str]) -> TLS | None:
    ca, cert, key = (given.get(name) for name in ("CACERT", "CERT", "KEY"))
    if (cert is None) != (key is None):
        raise ValueError(f"{PREFIX}CERT: goes together with {PREFIX}KEY")
    skips = _flag(given, "INSECURE_SKIP_TLS_VERIFY", default=False)
    if ca or cert or skips or not _flag(given, "INSECURE_TRANSPORT", default=True):
        return TLS(ca, cert, key, verify=not skips)
    return None


def _flag(given: Mapping[str, str], name: str, *, default: bool) -> bool:
    found = _BOOLS.get(given.get(name, str(default)).lower())
    if found is None:
        raise ValueError(f"{PREFIX}{name}: expected true or false, got {given[name]!r}")
    return found


def _seconds(given: Mapping[str, str], name: str) -> float:
    return parse_seconds(PREFIX + name, given[name])
