"""Parses the URL of `pykvd.connect`. No error quotes the URL, because it may have a password."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import unquote

from pykvd.client.inputs.arguments import check_namespace
from pykvd.client.inputs.durations import parse_seconds
from pykvd.client.wire.endpoint import Endpoint, EndpointError

if TYPE_CHECKING:
    from pykvd.client.wire.tls import TLS

VARIABLE: Final = "PYKVD_URL"
#: A URL's parts, as in appendix B of RFC 3986. `urlsplit` refuses a list of IPv6 addresses.
_PARTS: Final = re.compile(r"(?s)([^:/?#]+):(?://([^/?#]*))?([^?#]*)(?:\?([^#]*))?")
_FOR_ALL: Final = ("namespace", "timeout")
_FOR_CLUSTERS: Final = (*_FOR_ALL, "wait_for_server")
_FOR_TLS: Final = ("credentials", "ca", "cert", "key")
_PARAMETERS: Final = {
    "file": _FOR_ALL,
    "pykvd": _FOR_CLUSTERS,
    "pykvds": (*_FOR_CLUSTERS, *_FOR_TLS),
}
#: The files in the folder that `pykvctl auth app` makes.
_CREDENTIALS: Final = {"ca": "ca.crt", "cert": "tls.crt", "key": "tls.key"}
_ESCAPING: Final = "; in a password, write / ? # % as %2F %3F %23 %25"


class Target(NamedTuple):
    """What a URL names: a `directory` for `pykvd.open`, or else a cluster."""

    directory: str
    namespace: str
    arguments: dict[str, Any]
    """The keyword arguments of `pykvd.open`, or of the client."""
    shown: str
    """The URL without its user and password, for showing in messages."""


def target_of(url: str | None, default: str | None) -> Target:
    """Parse `url`, or else the variable, or else `default`. Raises TypeError, ValueError."""
    source = "url"
    if url is None:
        source = VARIABLE
        url = os.environ.get(VARIABLE)
    if url is None:
        source = "default"
        url = default
    if url is None:
        raise ValueError(f"url: give one, or set {VARIABLE}, such as file:app.pykvd")
    if not isinstance(url, str):
        raise TypeError(f"{source}: expected a URL as text, got {type(url).__name__}")
    return parse_url(source, url)


def parse_url(source: str, url: str) -> Target:
    """Parse a URL. A ValueError's text begins with `source`, which says where the URL came from."""
    try:
        return _parse(url.strip())
    except ValueError as error:
        problem = str(error)
    raise ValueError(f"{source}: {problem}")


def _parse(url: str) -> Target:
    if not url:
        raise ValueError("it is empty, as when a secret is missing; give a URL, or leave it unset")
    if "#" in url:
        raise ValueError("write # as %23")
    parts = _PARTS.fullmatch(url)
    scheme = parts[1].lower() if parts else ""
    if not parts or scheme not in _PARAMETERS:
        raise ValueError("expected file:DIRECTORY, pykvd://HOSTS, or pykvds://HOSTS for TLS")
    _, authority, path, query = parts.groups("")
    if scheme != "file" and path not in {"", "/"}:
        raise ValueError(f"no path may follow the hosts: use ?namespace=PREFIX{_ESCAPING}")
    parameters = _parameters(scheme, query)
    if namespace := parameters.get("namespace", ""):
        check_namespace("namespace", namespace)
    arguments: dict[str, Any] = {}
    if "timeout" in parameters:
        arguments["timeout"] = parse_seconds("timeout", parameters["timeout"], bare_seconds=True)
    if waits := parameters.get("wait_for_server", "").lower():
        if waits not in {"true", "false"}:
            raise ValueError("wait_for_server: expected true or false")
        arguments["wait_for_server"] = waits == "true"
    if scheme != "file":
        login, _, hosts = authority.rpartition("@")
        arguments |= _login(login) | {"endpoints": _endpoints(hosts)}
        arguments["tls"] = _tls(parameters) if scheme == "pykvds" else None
        return Target("", namespace, arguments, url.replace(f"//{authority}", f"//{hosts}", 1))
    if authority not in {"", "localhost"} or not path:
        raise ValueError("expected file:relative/path or file:///absolute/path")
    return Target(unquote(path, errors="surrogateescape"), namespace, arguments, url)


def _parameters(scheme: str, query: str) -> dict[str, str]:
    # Unlike `parse_qsl`, this keeps a plus sign, which a prefix or a path may have.
    known = _PARAMETERS[scheme]
    found = {}
    for name, _, value in (each.partition("=") for each in query.split("&") if each):
        if name in _FOR_TLS and name not in known:
            raise ValueError(f"the parameter {name} needs pykvds://")
        if name not in known:
            shown = _ESCAPING if "@" in query else f", not {name!r}"
            raise ValueError(f"the parameters are {', '.join(known)}{shown}")
        if name in found or not value:
            raise ValueError(f"the parameter {name} needs exactly one value")
        found[name] = unquote(value)
    return found


def _login(text: str) -> dict[str, str]:
    if not text:
        return {}
    user, _, password = text.partition(":")
    if not (user and password):
        raise ValueError("expected USER:PASSWORD before the @, and neither may be empty")
    return {"user": unquote(user), "password": unquote(password)}


def _endpoints(hosts: str) -> list[str]:
    try:
        return [Endpoint.parse(f"http://{each.strip()}").authority for each in hosts.split(",")]
    except EndpointError:
        raise ValueError(f"expected HOST[:PORT], or several with commas{_ESCAPING}") from None


def _tls(parameters: dict[str, str]) -> TLS:
    from pykvd.client.wire.tls import TLS  # noqa: PLC0415 - most clients do without

    files = {name: parameters[name] for name in _CREDENTIALS if name in parameters}
    if folder := parameters.get("credentials"):
        if files:
            raise ValueError("give either credentials, or ca, cert and key")
        files = {name: os.path.join(folder, file) for name, file in _CREDENTIALS.items()}
    return TLS(files.get("ca"), files.get("cert"), files.get("key"))
