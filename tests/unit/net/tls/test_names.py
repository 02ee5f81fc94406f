"""Certificates' names against hosts and addresses."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.net.tls import TlsError
from pykvd.net.tls.addresses import names_to_look_up
from pykvd.net.tls.certificate import PeerCertificate

CERTIFICATE = PeerCertificate(
    "name", ("Node-1.example.com", "*.wild.example.com"), ("10.0.0.1", "2001:db8::1")
)


@pytest.mark.parametrize(
    ("host", "valid"),
    [
        ("node-1.example.com", True),
        ("NODE-1.EXAMPLE.COM.", True),
        ("node-2.example.com", False),
        ("a.wild.example.com", True),
        ("wild.example.com", False),
        ("a.b.wild.example.com", False),
        (".wild.example.com", False),
        ("10.0.0.1", True),
        ("::ffff:10.0.0.1", True),
        ("[2001:db8:0:0::1]", True),
        ("2001:db8::1%eth0", True),
        ("2001:db8::2%eth0", False),
        ("10.0.0.1%eth0", False),
        ("10.0.0.2", False),
        ("name", False),
        ("", False),
    ],
)
def test_a_certificate_is_valid_only_for_hosts_that_match_its_names(host: str, valid: bool) -> None:
    assert CERTIFICATE.is_valid_for(host) is valid


@pytest.mark.parametrize("name", ["*", "*.", "*.*", "a*.example.com", "", "."])
def test_malformed_name_patterns_match_no_host(name: str) -> None:
    certificate = PeerCertificate(dns_names=(name,))
    for host in ("example.com", "ab.example.com", "a.b", "", "."):
        assert not certificate.is_valid_for(host)


@given(st.text(max_size=30), st.text(max_size=30))
def test_a_name_without_a_wildcard_matches_only_itself(name: str, host: str) -> None:
    if "*" not in name and PeerCertificate(dns_names=(name,)).is_valid_for(host):
        assert name.lower().removesuffix(".") == host.lower().removesuffix(".")


def test_peer_cert_check_needs_no_dns_lookup_if_the_cert_lists_the_ip_or_has_no_names() -> None:
    assert names_to_look_up(CERTIFICATE, "10.0.0.1") == ()
    assert names_to_look_up(PeerCertificate("name"), "10.9.9.9") == ()


def test_peer_cert_check_looks_up_the_certs_dns_names_if_the_peers_ip_is_not_listed() -> None:
    assert names_to_look_up(CERTIFICATE, "10.9.9.9") == CERTIFICATE.dns_names


def test_an_unlisted_ip_address_is_refused_if_the_certificate_has_no_dns_names() -> None:
    with pytest.raises(TlsError, match=r"valid for 10\.0\.0\.1, not 10\.9\.9\.9"):
        names_to_look_up(PeerCertificate(ip_addresses=("10.0.0.1",)), "10.9.9.9")


@pytest.mark.parametrize(
    ("name", "host", "valid"),
    [
        ("*.kv", "n_1.kv.", True),
        ("a.kv.", "a.kv.", True),
        ("*.kv", "*.kv", True),
        ("a.kv.", "a.kv", False),
        ("*.kv.", "a.kv.", False),
        ("*", "kv", False),
        ("*.kv", "-a.kv", False),
        ("*.kv", "a b.kv", False),
        ("kv", "\N{KELVIN SIGN}v", False),
        ("10.0.0.1", "10.0.0.1", False),
    ],
)
def test_host_name_matching_gives_the_same_results_as_go(name: str, host: str, valid: bool) -> None:
    assert PeerCertificate(dns_names=(name,)).is_valid_for(host) is valid
