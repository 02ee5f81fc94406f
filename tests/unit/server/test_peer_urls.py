"""Peer URLs that are written differently and lead to the same place."""

import socket

import pytest

from pykvd.config.urls import URL, parse_members, parse_urls
from pykvd.server.forming.bootstrap import match_members
from pykvd.server.forming.initial_cluster import BootstrapError, check_named
from pykvd.server.forming.peer_urls import same_listeners
from pykvd.server.forming.resolving import resolve
from pykvd.store.membership import Member

ADDRESSES = {
    "a.example": frozenset({"10.0.0.1", "fd00::1"}),
    "a": frozenset({"10.0.0.1"}),
    "b": frozenset({"10.0.0.2"}),
}


@pytest.mark.parametrize(
    ("left", "right", "same"),
    [
        ("http://[::1]:1", "http://[0:0:0:0:0:0:0:1]:1", True),
        ("http://[::ffff:10.0.0.1]:1", "http://10.0.0.1:1", True),
        ("http://A.example:1", "http://a.EXAMPLE:1", True),
        ("http://a.example:1", "http://10.0.0.1:1", True),
        ("http://a.example:1", "http://[fd00:0::1]:1", True),
        ("http://a.example:1", "http://a:1", True),
        ("http://a:1,http://b:2", "http://10.0.0.2:2,http://10.0.0.1:1", True),
        ("unix:///run/a", "unix:///run/a", True),
        ("http://a:1", "http://b:1", False),
        ("http://a:1", "http://a:2", False),
        ("http://a:1", "https://a:1", False),
        ("http://a:1", "http://a:1,http://b:1", False),
        ("http://localhost:1", "http://127.0.0.1:1", False),
        ("unix:///run/a", "unix:///run/b", False),
        ("http://unknown:1", "http://10.0.0.1:1", False),
    ],
)
def test_peer_urls_are_equal_if_they_resolve_to_the_same_addresses(
    left: str, right: str, same: bool
) -> None:
    assert same_listeners(parse_urls(left), parse_urls(right), ADDRESSES) is same


def test_initial_cluster_with_two_spellings_of_one_peer_url_is_refused_as_duplicate() -> None:
    named = parse_members("n1=http://[::1]:1,n2=http://[0::1]:1")
    with pytest.raises(BootstrapError, match="has duplicate url"):
        check_named("n1", named, named["n1"], {})


def test_joining_matches_initial_cluster_names_to_existing_members_by_resolved_peer_address() -> (
    None
):
    existing = [Member(1, "x", ("http://10.0.0.1:1",)), Member(2, "", ("http://b:1",))]
    named = parse_members("n1=http://a.example:1,n2=http://10.0.0.2:1")
    matched = match_members(named, existing, ADDRESSES)
    assert {name: member.id for name, member in matched.items()} == {"n1": 1, "n2": 2}
    with pytest.raises(BootstrapError, match="no match found for existing member"):
        match_members(named, existing, {})


async def test_peer_url_resolution_is_retried_after_a_dns_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answers = iter([socket.gaierror("not yet"), [(0, 0, 0, "", ("10.0.0.7", 0))]])

    def getaddrinfo(*_: object, **__: object) -> object:
        answer = next(answers)
        if isinstance(answer, Exception):
            raise answer
        return answer

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr("pykvd.server.forming.resolving.RETRY", 0.001)
    urls = [URL.parse("http://late:1"), URL.parse("http://10.0.0.7:1")]
    assert same_listeners(urls[:1], urls[1:], await resolve(urls))
