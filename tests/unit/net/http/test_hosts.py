"""A page in a browser cannot reach the server under a name of its own by posing as a program."""

from types import SimpleNamespace

import pytest

from pykvd.net.http.hosts import Hosts

DENO = {"user-agent": "Deno/2.8.0", "accept-language": "*"}


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@pytest.mark.parametrize(
    ("headers", "is_refused"),
    [
        ({"user-agent": "curl"}, False),
        ({"user-agent": "curl", "accept-language": "*"}, True),
        ({"user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors"}, False),
        (DENO, False),
        (DENO | {"accept-encoding": "gzip,br"}, False),
        (DENO | {"accept-encoding": "gzip, deflate"}, True),
        (DENO | {"accept-encoding": "identity", "range": "bytes=0-"}, True),
    ],
)
def test_an_unknown_host_header_is_refused_for_browsers_but_accepted_for_other_clients(
    method, headers, is_refused
):
    head = SimpleNamespace(method=method, headers=headers | {"host": "other.test"})
    assert (Hosts().refusal(head) is not None) == is_refused
