"""Ports that are open although the member list does not show it, and safe ones that look alike."""

from contextlib import contextmanager
from datetime import timedelta
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.harness import PYKVD, free_port, running
from tests.harness.certificates import CertificateAuthority
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import Doctor, page, troubles


def exposure(verdict):
    return [each["text"] for each in troubles(verdict) if each["check"] == "exposure"]


@contextmanager
def listening(urls, *flags):
    """A server that listens at `urls`, beside the plain loopback port that it advertises."""
    with clustered(["n1"]) as cluster:
        (member,) = cluster
        member.flags += (f"--listen-client-urls={','.join([member.url, *urls])}", *flags)
        member.start()
        yield member


def on_all_addresses(scheme):
    return f"{scheme}://0.0.0.0:{free_port()}"


def said_by_both(member):
    """The findings of `pykvctl doctor`, which must be those of `/doctor`."""
    found = exposure(Doctor(member).examine())
    assert found == exposure(page(member.url))
    return found


def anyone_at(url):
    return f"auth is off: anyone who reaches {url} can read and write"


@pytest.fixture
def certificates(tmp_path):
    """The flags with which TLS ports require a client certificate."""
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("server", ends=timedelta(days=365))
    return (
        *(f"--cert-file={pair.cert}", f"--key-file={pair.key}"),
        *(f"--trusted-ca-file={authority.file}", "--client-cert-auth"),
    )


def test_any_members_port_on_all_addresses_is_reported_although_all_advertise_loopback():
    public = on_all_addresses("http")
    with clustered() as cluster:
        cluster["n3"].flags += (f"--listen-client-urls={cluster['n3'].url},{public}",)
        cluster.start()
        assert said_by_both(cluster["n1"]) == [
            anyone_at(public),
            f"TLS is off for clients at {public}",
        ]


def test_a_plain_peer_port_on_all_addresses_is_reported():
    with clustered(["n1"]) as cluster:
        (member,) = cluster
        public = f"http://0.0.0.0:{member.peer_port}"
        member.flags += (f"--listen-peer-urls={public}",)
        member.start()
        assert said_by_both(member) == [f"TLS is off for peers at {public}"]


def test_a_public_plain_port_beside_tls_is_reported_until_auth_is_on(certificates):
    plain = on_all_addresses("http")
    without_tls = f"TLS is off for clients at {plain}"
    with listening([on_all_addresses("https"), plain], *certificates) as member:
        assert said_by_both(member) == [anyone_at(plain), without_tls]
        Doctor(member).run("user add root:secret")
        Doctor(member).run("auth enable")
        assert said_by_both(member) == [without_tls]


def test_a_plain_loopback_port_beside_tls_and_public_metrics_are_not_reported(certificates):
    secure = on_all_addresses("https")
    flags = f"--advertise-client-urls={secure}", f"--listen-metrics-urls={on_all_addresses('http')}"
    with listening([secure], *flags, *certificates) as member:
        assert said_by_both(member) == []


def test_a_port_that_require_auth_closes_is_not_called_open(certificates):
    plain = on_all_addresses("http")
    with listening([plain], "--require-auth", *certificates) as member:
        assert exposure(page(member.url)) == [f"TLS is off for clients at {plain}"]
        with pytest.raises(HTTPError, match="503") as refusal:
            urlopen(f"{member.url}/v3/kv/put", b'{"key": "YQ=="}', timeout=60)
        refusal.value.close()


@pytest.mark.parametrize("has_gateway", [True, False])
def test_a_port_for_http_alone_is_reported_only_if_it_serves_keys(has_gateway):
    port = free_port()
    public = f"http://0.0.0.0:{port}"
    flags = [f"--listen-client-http-urls={public}", f"--enable-grpc-gateway={has_gateway}"]
    with running(PYKVD, flags):
        found = exposure(page(f"http://127.0.0.1:{port}"))
    assert (anyone_at(public) in found) == has_gateway
