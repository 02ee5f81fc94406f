"""Everything that dials copes with silent addresses and with DNS that is slow or down."""

import asyncio
import json
import os
import selectors
import socket
import threading
import uuid
from contextlib import contextmanager

import pytest
import uvloop

from pykvd.client import TLS, AsyncClient, Client, Times
from pykvd.client.errors import EtcdError
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.cluster.peer.limits import PeerLimits
from pykvd.net.http.client import fetch
from pykvd.net.tls import TlsError
from pykvd.net.tls.addresses import check_names
from pykvd.proxy.forwarding import Forwarder
from tests.harness import PYKVD, running
from tests.harness.certificates import CertificateAuthority
from tests.harness.ports import free_port
from tests.harness.server import SecureServer
from tests.integration.pykvctl.runner import run_cli

GOOD, SILENT = "127.0.0.1", "127.0.0.2"
#: The kernel refuses TCP to a multicast address by itself, as if there were no route.
UNROUTABLE = "224.0.0.1"


class Dns:
    """The resolver of names below `.test`. `answer` has addresses, or is an error code."""

    def __init__(self):
        self.name = f"n{uuid.uuid4().hex}.test"
        self.answer = [GOOD]
        self.answering, self.ended = threading.Event(), threading.Event()
        self.answering.set()
        self.asked = []
        self.delay = 60
        self._real = socket.getaddrinfo

    def forward(self, host, *more, **options):
        host = os.fsdecode(host or "")
        if not host.endswith((".test", ".test.")):
            return self._real(host, *more, **options)
        self.asked.append(host)
        (self.ended if host.startswith("hung") else self.answering).wait(self.delay)
        if isinstance(self.answer, int):
            raise socket.gaierror(self.answer, "failure")
        return [found for each in self.answer for found in self._real(each, *more, **options)]

    def reverse(self, address):
        self.asked.append(address)
        return "pod.back.test", [], [address]


@pytest.fixture
def dns(monkeypatch):
    made = Dns()
    monkeypatch.setattr(socket, "getaddrinfo", made.forward)
    monkeypatch.setattr(socket, "gethostbyaddr", made.reverse)
    yield made
    made.answering.set()
    made.ended.set()


@pytest.fixture(scope="module")
def port():
    with running(PYKVD) as server, silent(server.client_port):
        yield server.client_port


@contextmanager
def silent(port):
    """A listener with a full backlog drops connections as a firewall does."""
    with socket.create_server((SILENT, port), backlog=0), socket.create_connection((SILENT, port)):
        yield


def run(work, runner=uvloop.run):
    return runner(asyncio.wait_for(work, 20))


def blocking(host, port, **options):
    with Client(f"{host}:{port}", **options) as client:
        client.put("k", "v")


def asynchronous(host, port, **options):
    async def put():
        async with AsyncClient(f"{host}:{port}", **options) as client:
            await client.put("k", "v")

    run(put(), asyncio.run)


def peer(host, port, timeout=10):
    async def connect():
        limits = PeerLimits(connect_timeout=timeout)
        await (await PeerChannel.connect(f"http://{host}:{port}", limits)).wait_closed()

    run(connect())


def http(host, port):
    assert run(fetch("GET", f"http://{host}:{port}/version", tls=None)).status == 200


def gateway(host, port):
    async def forward():
        forwarder = Forwarder([(host, port)])
        try:
            await fetch("GET", f"http://{GOOD}:{await forwarder.listen(GOOD, 0)}/version", tls=None)
        finally:
            await forwarder.close()

    run(forward())


def doctor(host, port):
    out, _, _ = run_cli([f"--endpoints={host}:{port}", "--dial-timeout=10s", "doctor"], {})
    assert b"leads" in out
    assert b"no /metrics" not in out


WAYS = [blocking, asynchronous, peer, http, gateway, doctor]


@pytest.mark.parametrize("way", WAYS)
def test_dialling_tries_a_hosts_second_ip_address_if_the_first_never_responds(dns, port, way):
    dns.answer = [SILENT, GOOD]
    way(dns.name, port)


@pytest.mark.parametrize("way", WAYS)
def test_dialling_uses_the_last_resolved_addresses_while_dns_fails_or_hangs(dns, port, way):
    way(dns.name, port)
    dns.answer = socket.EAI_AGAIN
    way(dns.name, port)
    dns.answering.clear()
    way(dns.name, port)


@pytest.mark.parametrize("way", [blocking, asynchronous, peer])
def test_a_dns_lookup_may_take_longer_than_the_dial_timeout(dns, port, way):
    dns.answering.clear()
    dns.delay = 0.8
    way(dns.name, port, **({"timeout": 0.5} if way is peer else {"times": Times(dial=0.5)}))


@pytest.mark.parametrize("way", [blocking, asynchronous])
@pytest.mark.parametrize("dial", [0.05, 9])
def test_a_call_times_out_while_its_single_dns_lookup_hangs(dns, port, way, dial):
    dns.answering.clear()
    with pytest.raises(EtcdError, match=f"lookup {dns.name}: no answer from DNS"):
        way(dns.name, port, timeout=0.4, times=Times(dial=dial))
    assert len(dns.asked) <= 1


@pytest.mark.parametrize("way", [blocking, asynchronous])
def test_a_call_reports_no_such_host_even_if_its_second_dns_lookup_times_out(dns, way, monkeypatch):
    def deny_once(*arguments, **options):
        if dns.asked:
            dns.answering.clear()
        return dns.forward(*arguments, **options)

    dns.answer = socket.EAI_NONAME
    monkeypatch.setattr(socket, "getaddrinfo", deny_once)
    with pytest.raises(EtcdError, match="no such host in DNS"):
        way(dns.name, free_port(), timeout=2, times=Times(dial=9))


def test_a_dial_to_a_moved_or_deleted_dns_name_fails_with_the_reason(dns, port, monkeypatch):
    monkeypatch.setattr("pykvd.common.sockets.resolving.FRESH_WAIT_S", 60)
    peer(dns.name, port)
    dns.answer = ["127.0.0.3"]
    with pytest.raises(ConnectionRefusedError):
        peer(dns.name, port)
    dns.answer = socket.EAI_AGAIN
    with pytest.raises(ConnectionRefusedError, match="DNS, and its last addresses fail"):
        peer(dns.name, port)
    dns.answer = socket.EAI_NONAME
    with pytest.raises(OSError, match=r"no such host in DNS$"):
        peer(dns.name, port)


def test_a_refused_connection_is_reported_although_other_addresses_fail_differently(dns):
    dns.answer, port = [GOOD, UNROUTABLE, SILENT], free_port()
    every = "Connection refused.*unreachable.*no answer"
    with silent(port), pytest.raises(ConnectionRefusedError, match=every):
        peer(dns.name, port, timeout=0.5)


def test_dialling_a_crashed_peer_fails_as_refused_without_waiting_for_its_unresponsive_ip(dns):
    dns.answer, port = [SILENT, GOOD], free_port()
    with silent(port):
        with socket.create_server((GOOD, port)):
            peer(dns.name, port)
        with pytest.raises(ConnectionRefusedError):
            peer(dns.name, port, timeout=3600)


def test_dialling_a_peer_that_resets_the_connection_at_once_does_not_double_close_the_socket(
    monkeypatch,
):
    connected = []

    def stop_listening(sock):
        connected.append(sock)
        listener.close()
        with selectors.DefaultSelector() as reset:
            reset.register(sock, selectors.EVENT_READ)
            assert reset.select(60)

    monkeypatch.setattr("pykvd.common.sockets.racing.set_tcp_options", stop_listening)
    with socket.create_server((GOOD, 0)) as listener:
        peer(*listener.getsockname())
    # A socket that kept its number would later close whichever file has that number then.
    assert [sock.detach() for sock in connected] == [-1]


def test_doctor_blames_dns_when_the_lookup_hangs(dns, port):
    dns.answering.clear()
    flags = [f"--endpoints={dns.name}:{port}", "--dial-timeout=300ms"]
    first, second = json.loads(run_cli([*flags, "doctor", "-w", "json"], {})[0])["findings"]
    assert "resolv.conf" in first["advice"]
    assert f"lookup {dns.name}: no answer from DNS" in second["text"]


def test_pykvctl_blames_dns_when_the_lookup_hangs(dns, port):
    dns.answering.clear()
    flags = [f"--endpoints={dns.name}:{port}", "--command-timeout=300ms"]
    assert f"lookup {dns.name}: no answer from DNS" in run_cli([*flags, "get", "k"], {})[1].decode()


def test_certificate_names_are_resolved_concurrently_and_before_a_reverse_lookup(dns, monkeypatch):
    monkeypatch.setattr("pykvd.net.tls.addresses.FORWARD_FIRST_S", 60)
    run(check_names([f"hung.{dns.name}", dns.name], GOOD))
    assert GOOD not in dns.asked


def test_a_wildcard_certificate_name_is_checked_by_reverse_dns(dns):
    run(check_names([f"hung.{dns.name}", "*.back.test"], "127.0.0.9"))
    dns.answer = socket.EAI_AGAIN
    with pytest.raises(TlsError, match="no answer from DNS"):
        run(check_names([dns.name, "*.other.test"], "127.0.0.9"))


def test_clients_match_wildcard_and_common_names_in_certificates_as_go_does(dns, tmp_path):
    ca = CertificateAuthority(tmp_path)
    pair = ca.issue("cn.x.test", hosts=["*.test", "a*.x.test"])
    server = SecureServer(PYKVD, tmp_path, [f"--cert-file={pair.cert}", f"--key-file={pair.key}"])
    try:
        server.start()
        for way in (blocking, asynchronous):
            for host in (dns.name, f"{dns.name}.", f"_{dns.name}"):
                way(host, server.client_port, tls=TLS(ca=ca.file))
            for host in ("cn.x.test", "ab.x.test"):
                with pytest.raises(EtcdError, match="Hostname mismatch"):
                    way(host, server.client_port, tls=TLS(ca=ca.file), timeout=1)
    finally:
        server.kill()
