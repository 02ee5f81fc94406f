"""Members out of SRV records."""

from __future__ import annotations

import dns.name
import dns.resolver
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.cluster.discovery import srv
from pykvd.cluster.discovery.domain import Places, SrvTarget, members_of
from pykvd.cluster.discovery.srv import Host, LookupFailed, lookup
from pykvd.config.urls import URL
from tests.harness.name_server import asked_here, name_server

SECURE, PLAIN = "etcd-server-ssl", "etcd-server"


def places(*texts: str) -> Places:
    """Out of `host:port`."""
    hosts = (text.rpartition(":") for text in texts)
    return frozenset(Host(name, int(port)) for name, _, port in hosts)


def target(url: str, *addresses: str) -> SrvTarget:
    parsed = URL.parse(url)
    service = SECURE if parsed.is_secure else PLAIN
    return SrvTarget(service, parsed, places(parsed.authority, *addresses))


def texts(members: dict[str, tuple[URL, ...]]) -> dict[str, list[str]]:
    return {name: [str(url) for url in urls] for name, urls in members.items()}


def test_the_local_member_is_identified_among_srv_records_by_its_resolved_address() -> None:
    own = URL.parse("http://10.0.0.2:2380")
    found = members_of(
        "n2",
        {own: places("10.0.0.2:2380")},
        [
            target("http://h1:2380", "10.0.0.1:2380"),
            target("http://h2:2380", "10.0.0.2:2380"),
            target("http://h2:2381", "10.0.0.2:2381"),
        ],
    )
    assert texts(found.by_name) == {
        "0": ["http://h1:2380"],
        "n2": ["http://h2:2380"],
        "1": ["http://h2:2381"],
    }
    assert found.advertised == {own: URL.parse("http://h2:2380")}


def test_srv_targets_that_cannot_be_resolved_still_count_as_members() -> None:
    own = URL.parse("http://h2:2380")
    found = members_of(
        "n2", {own: places("h2:2380")}, [target("http://h1:2380"), target("http://h2:2380")]
    )
    assert texts(found.by_name) == {"0": ["http://h1:2380"], "n2": ["http://h2:2380"]}


def test_an_srv_record_with_another_scheme_is_reported_as_a_mismatch() -> None:
    own = URL.parse("https://10.0.0.1:2380")
    found = members_of(
        "n1", {own: places("10.0.0.1:2380")}, [target("http://h1:2380", "10.0.0.1:2380")]
    )
    assert found.by_name == {}
    (mismatch,) = found.mismatches
    assert mismatch == (
        "bootstrap at http://h1:2380 from DNS for etcd-server has scheme mismatch "
        "with expected peer https://10.0.0.1:2380"
    )


def test_two_srv_records_of_the_local_member_become_its_two_peer_urls() -> None:
    first, second = URL.parse("http://10.0.0.1:1"), URL.parse("http://10.0.0.1:2")
    found = members_of(
        "n1",
        {first: places("10.0.0.1:1"), second: places("10.0.0.1:2")},
        [target("http://h:1", "10.0.0.1:1"), target("http://h:2", "10.0.0.1:2")],
    )
    assert texts(found.by_name) == {"n1": ["http://h:1", "http://h:2"]}
    assert set(found.advertised) == {first, second}


@given(st.integers(1, 5), st.integers(0, 4), st.sampled_from(["n", "0", "3"]))
def test_every_member_derives_the_same_peer_urls_from_the_srv_records(
    count: int, own: int, name: str
) -> None:
    own %= count
    targets = [target(f"http://h{n}:2380", f"10.0.0.{n}:2380") for n in range(count)]
    mine = URL.parse(f"http://10.0.0.{own}:2380")
    found = members_of(name, {mine: places(mine.authority)}, targets)
    assert len(found.by_name) == count
    assert {url for (url,) in found.by_name.values()} == {each.url for each in targets}
    assert found.by_name[name] == (targets[own].url,)


def test_a_short_domain_is_completed_from_the_search_list() -> None:
    with asked_here() as records:
        dns.resolver.get_default_resolver().search = [dns.name.from_text("cluster.test")]
        records["_peer._tcp.kv.svc.cluster.test."] = [(0, 0, 2380, "kv-0.cluster.test.")]
        assert lookup("peer", "kv.svc") == [Host("kv-0.cluster.test", 2380)]
        with pytest.raises(LookupFailed, match="no such host"):
            lookup("peer", "kv.svc.")


SEARCH = b"search cluster.test\n"
LOCAL = b"nameserver 127.0.0.1\n"


@pytest.mark.parametrize(
    "content",
    [
        SEARCH,
        SEARCH + b"nameserver dns.example.test\n",
        SEARCH + b"nameserver dns.example.test\n" + LOCAL,
        b"# r\xe9seau local\n" + SEARCH + LOCAL,
        b"\xef\xbb\xbfsearch cluster.test\r\nnameserver 127.0.0.1\r\n",
        b"search a..b r\xe9seau cluster.test # see... \xe9\n" + LOCAL,
        b"domain a..b\noptions timeout:0 ndots:x\n" + SEARCH + LOCAL,
    ],
)
def test_what_the_c_library_skips_in_resolv_conf_is_skipped(content, monkeypatch) -> None:
    resolver = srv.resolver_from(content)
    assert resolver.nameservers == ["127.0.0.1"]
    with name_server() as server:
        resolver.port = server.port
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)
        server.records["_peer._tcp.kv.cluster.test."] = [(0, 0, 2380, "kv-0.cluster.test.")]
        assert lookup("peer", "kv") == [Host("kv-0.cluster.test", 2380)]


def test_the_servers_and_options_of_resolv_conf_are_kept() -> None:
    resolver = srv.resolver_from(b"nameserver 192.0.2.1\nnameserver fe80::1%lo\noptions ndots:5\n")
    assert (resolver.nameservers, resolver.ndots) == (["192.0.2.1", "fe80::1%lo"], 5)
