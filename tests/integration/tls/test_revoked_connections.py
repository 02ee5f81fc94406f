"""A changed revocation list closes the open connections of the certificates that it names."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import ssl
from typing import TYPE_CHECKING

import pytest

from pykvd import Server
from pykvd.pb import rpc_pb2
from pykvd.proxy.front import FrontOptions, start_front
from tests.harness import eventually, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.methods import PUT, RANGE
from tests.harness.ports import free_port
from tests.integration.proxy.processes import started
from tests.integration.tls.listening import PREFACE, TIMEOUT, client_context, serving, settings
from tests.integration.tls.peers import mutual, rejected, unreachable, works
from tests.integration.tls.processes import key_flags, secure, secure_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.harness.certificates import Pair

CLOSED = "closed a connection whose certificate is revoked"
PING = bytes.fromhex("000008060000000000") + b"is open?"


class Connection:
    """One HTTP/2 connection, which unlike a client never reconnects."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def is_served(self) -> bool:
        self._writer.write(PING)
        try:
            await asyncio.wait_for(self._reader.readuntil(b"is open?"), TIMEOUT)
        except (asyncio.IncompleteReadError, ConnectionError, ssl.SSLError):
            return False
        return True

    async def wait_closed(self) -> None:
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            await asyncio.wait_for(self._reader.read(), 20)


@contextlib.asynccontextmanager
async def connected(port: int, ca: CertificateAuthority, pair: Pair) -> AsyncIterator[Connection]:
    context = client_context(ca.file, pair)
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    try:
        writer.write(PREFACE)
        connection = Connection(reader, writer)
        assert await connection.is_served()
        yield connection
    finally:
        writer.transport.abort()


@pytest.fixture
def ca(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path)


async def check_only_the_revoked_is_closed(port: int, ca: CertificateAuthority) -> None:
    lost, kept = ca.issue("lost", common_name="shop"), ca.issue("kept", common_name="shop")
    async with connected(port, ca, lost) as revoked, connected(port, ca, kept) as innocent:
        ca.revoke(lost.serial)
        await revoked.wait_closed()
        assert await innocent.is_served()


async def test_an_unreadable_list_closes_nothing_and_its_repair_closes_the_revoked(
    ca: CertificateAuthority, caplog: pytest.LogCaptureFixture
) -> None:
    crl, lost = ca.revoke(), ca.issue("lost")
    tls = settings(ca.issue("server"), trusted_ca_file=ca.file, crl_file=crl)
    async with serving(tls) as port, connected(port, ca, lost) as connection:
        crl.write_bytes(ca.revoke(lost.serial, file="whole.pem").read_bytes()[:-40])
        await eventually(lambda: "malformed crl" in caplog.text, "a look at the cut list")
        assert await connection.is_served()
        crl.unlink()
        await eventually(lambda: "no such file" in caplog.text, "a look at the missing list")
        assert await connection.is_served()
        assert CLOSED not in caplog.text
        ca.revoke(lost.serial)
        await connection.wait_closed()
        assert caplog.text.count(CLOSED) == 1


async def test_a_revoked_intermediate_ca_closes_its_clients_but_not_the_same_serial_of_another_ca(
    ca: CertificateAuthority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    lesser = CertificateAuthority(tmp_path, "lesser", signed_by=ca)
    other = CertificateAuthority(tmp_path, "other")
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(ca.file.read_bytes() + other.file.read_bytes())
    tls = settings(ca.issue("server"), trusted_ca_file=trusted, crl_file=ca.revoke())
    async with (
        serving(tls) as port,
        connected(port, ca, lesser.issue("below")) as revoked,
        connected(port, ca, other.issue("namesake", serial=2)) as innocent,
    ):
        ca.revoke(lesser.certificate.serial_number, 2)
        await revoked.wait_closed()
        assert await innocent.is_served()
        assert "kept a connection whose serial number is in the list of another CA" in caplog.text


@pytest.mark.parametrize("is_intermediate", [True, False])
async def test_a_revoked_certificate_with_the_serial_of_its_ca_closes_no_other_client(
    ca: CertificateAuthority, tmp_path: Path, is_intermediate: bool
) -> None:
    """CAs that count from the same number give their first certificate their own serial."""
    issuer = CertificateAuthority(tmp_path, "lesser", signed_by=ca) if is_intermediate else ca
    first = issuer.issue("first", serial=issuer.certificate.serial_number)
    tls = settings(ca.issue("server"), trusted_ca_file=ca.file, crl_file=issuer.revoke())
    async with (
        serving(tls) as port,
        connected(port, ca, first) as revoked,
        connected(port, ca, issuer.issue("second")) as innocent,
    ):
        issuer.revoke(first.serial)
        await revoked.wait_closed()
        assert await innocent.is_served()


@pytest.mark.parametrize("workers", [0, 1])
async def test_a_server_closes_only_the_revoked_grpc_and_http_connections(
    ca: CertificateAuthority, workers: int
) -> None:
    flags = f"--trusted-ca-file={ca.file}", f"--client-crl-file={ca.revoke()}"
    with secure(*key_flags(ca.issue("server")), *flags, f"--workers={workers}") as server:
        port = int(server.endpoint.rpartition(":")[2])
        await check_only_the_revoked_is_closed(port, ca)
        browser = ca.issue("browser")
        context = client_context(ca.file, browser, "http/1.1")
        page = http.client.HTTPSConnection("127.0.0.1", port, timeout=20, context=context)
        with contextlib.closing(page):
            page.request("GET", "/version")
            assert page.getresponse().read()
            ca.revoke(browser.serial)
            assert page.sock.recv(1) == b""


async def test_a_grpc_proxy_closes_only_the_revoked_connection(ca: CertificateAuthority) -> None:
    port, stop, own = free_port(), asyncio.Event(), ca.issue("proxy")
    async with Server() as server:
        options = FrontOptions(
            listen_addr=f"127.0.0.1:{port}",
            endpoints=(server.endpoint,),
            cert_file=str(own.cert),
            key_file=str(own.key),
            trusted_ca_file=str(ca.file),
            client_crl_file=str(ca.revoke()),
        )
        async with started(start_front(stop, options), stop, port):
            await check_only_the_revoked_is_closed(port, ca)


def test_a_running_member_gets_no_data_after_its_certificate_is_revoked(
    ca: CertificateAuthority,
) -> None:
    pairs = {name: ca.issue(name) for name in ("n1", "n2", "n3")}
    crl = ca.revoke()
    with secure_cluster(lambda name: mutual(ca, pairs[name], f"--peer-crl-file={crl}")) as cluster:
        cluster.start()
        works(cluster, "n1", "n2", "n3")
        ca.revoke(pairs["n3"].serial)
        text = f"certificate serial {pairs['n3'].serial:x} revoked"
        for name in ("n1", "n2"):
            wait_until(lambda n=name: rejected(cluster, n, text), "the end of n3's connections")
            wait_until(lambda n=name: unreachable(cluster, n, text), "the end of those to n3")
        works(cluster, "n1", "n2")
        cluster["n1"].call(PUT, rpc_pb2.PutRequest(key=b"secret", value=b"new"))
        read = rpc_pb2.RangeRequest(key=b"secret", serializable=True)
        assert not cluster["n3"].call(RANGE, read).kvs
        closed = [line for line in cluster["n1"].log() if line["msg"] == CLOSED]
        assert {line["common-name"] for line in closed} == {"n3"}
