"""The one parser of `host:port`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.client.wire.endpoint import Endpoint
from pykvd.common.sockets.hostport import (
    InvalidPortError,
    MissingPortError,
    join_host_port,
    split_host_port,
)
from pykvd.config.urls import URL

HOSTS = ["", "a.example", "10.0.0.1", "::1", "fe80::1%eth0", "fe80::1%25", "fe80::1%251"]


@given(st.sampled_from(HOSTS), st.integers(0, 65535))
def test_a_joined_host_and_port_split_back_into_the_same_values(host, port):
    assert split_host_port(join_host_port(host, port)) == (host, port)


@pytest.mark.parametrize(("address", "host"), [("a", "a"), ("a:", "a"), ("[::1]", "::1")])
def test_an_address_without_a_port_uses_the_default_port_or_raises_if_there_is_none(address, host):
    assert split_host_port(address, 2379) == (host, 2379)
    with pytest.raises(MissingPortError):
        split_host_port(address)


def test_ipv6_needs_brackets_unless_bare_ipv6_is_allowed():
    with pytest.raises(MissingPortError):
        split_host_port("::1:2379", 2379)
    assert split_host_port("::1:2379", bare_ipv6=True) == ("::1", 2379)


@pytest.mark.parametrize("port", ["65536", "-1", "x", "²", "1 ", pytest.param("9" * 5000, id="9s")])
def test_invalid_ports_are_refused(port):
    with pytest.raises(InvalidPortError):
        split_host_port(f"a:{port}", 2379)


@pytest.mark.parametrize(
    ("spelled", "zone"), [("%25Eth0", "Eth0"), ("%Eth0", "Eth0"), ("%252", "2"), ("%25", "25")]
)
def test_members_and_clients_take_a_zone_with_or_without_the_escape_of_urls(spelled, zone):
    url = f"http://[fe80::1{spelled}]:2380"
    assert URL.parse(url).host == Endpoint.parse(url).host == f"fe80::1%{zone}"
    assert str(URL.parse(url)) == url
