"""A peer's address must belong to a name of its certificate."""

import socket
import uuid

import pytest

from pykvd.net.tls import TlsError
from pykvd.net.tls.addresses import check_names

ADDRESS = "127.0.0.77"


class Dns:
    """Every name has the `answer`, an address or an error code. Every address is pod.other.test."""

    def __init__(self):
        self.name, self.answer = f"n{uuid.uuid4().hex}.test", ADDRESS

    def forward(self, *_, **__):
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "failure")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (self.answer, 0))]


@pytest.fixture
def dns(monkeypatch):
    made = Dns()
    monkeypatch.setattr(socket, "getaddrinfo", made.forward)
    monkeypatch.setattr(socket, "gethostbyaddr", lambda at: ("pod.other.test", [], [at]))
    monkeypatch.setattr("pykvd.common.sockets.resolving.FRESH_WAIT_S", 60)
    return made


@pytest.mark.parametrize("then", ["127.0.0.78", socket.EAI_NONAME])
async def test_peer_cert_dns_name_check_passes_in_a_dns_outage_but_fails_once_the_record_changes(
    dns, then
):
    for dns.answer in (ADDRESS, socket.EAI_AGAIN):
        await check_names([dns.name], ADDRESS)
    dns.answer = then
    with pytest.raises(TlsError, match="does not match any of DNSNames"):
        await check_names([dns.name], ADDRESS)


@pytest.mark.usefixtures("dns")
async def test_a_wildcard_name_must_match_the_reverse_lookup_of_the_address():
    await check_names(["*.other.test"], ADDRESS)
    with pytest.raises(TlsError, match="does not match any of DNSNames"):
        await check_names(["*.her.test"], ADDRESS)


async def test_a_name_that_never_resolved_is_refused_during_a_dns_outage(dns):
    dns.answer = socket.EAI_AGAIN
    with pytest.raises(TlsError, match=f"lookup {dns.name}: no answer from DNS"):
        await check_names([dns.name], ADDRESS)
