"""Tells whether two settings name the same servers, without connecting to any.

Addresses are compared, because clusters may share a CA, and those with default flags share an ID.
"""

import os
from collections.abc import Iterable
from contextlib import suppress

from pykvd.client.inputs.urls import VARIABLE, parse_url
from pykvd.client.wire.endpoint import Endpoint, EndpointError

_LOCALHOST = {"127.0.0.1", "::1"}


def addresses(endpoints: Iterable[str]) -> set[str]:
    """Return one spelling of each server's address; omit directories and malformed endpoints."""
    found = set()
    for text in endpoints:
        with suppress(EndpointError):
            if not os.path.isdir(os.path.expanduser(text)):
                found.add(_address(Endpoint.parse(text)))
    return found


def _address(endpoint: Endpoint) -> str:
    host = "localhost" if endpoint.host in _LOCALHOST else endpoint.host.removesuffix(".")
    return endpoint.path or endpoint._replace(host=host).authority


def endpoints_of(url: str) -> list[str]:
    """Return the servers or the directory that a URL names; a malformed URL names nothing."""
    try:
        target = parse_url(VARIABLE, url)
    except ValueError:
        return []
    if target.directory:
        # An absolute path cannot be mistaken for a host, even if the directory is missing.
        return [os.path.abspath(os.path.expanduser(target.directory))]
    return list(target.arguments["endpoints"])


def have_a_server_in_common(first: Iterable[str], second: Iterable[str]) -> bool:
    """Whether two lists of endpoints share an address, or a directory of `pykvd.open`."""
    return not _places(list(first)).isdisjoint(_places(list(second)))


def _places(endpoints: list[str]) -> set[str]:
    paths = filter(os.path.isdir, map(os.path.expanduser, endpoints))
    return addresses(endpoints) | set(map(os.path.realpath, paths))
