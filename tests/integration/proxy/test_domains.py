"""`--discovery-srv` of both proxies: members that the SRV records of a domain name."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from pathlib import Path

import pytest

from pykvd import AsyncClient, Server
from pykvd.client import TLS
from pykvd.proxy.front import FrontOptions, start_front
from pykvd.proxy.gateway import GatewayError, start_gateway
from tests.harness.certificates import CertificateAuthority
from tests.harness.name_server import Records, asked_here
from tests.harness.ports import free_port
from tests.integration.proxy.processes import secure_config, started

Start = Callable[..., Coroutine[None, None, None]]


def gateway(stop: asyncio.Event, port: int, ca: str, **options: str | bool) -> object:
    return start_gateway(
        stop,
        listen_addr=f"127.0.0.1:{port}",
        endpoints=(),
        trusted_ca_file=ca,
        retry_delay=60.0,
        **{"discovery_srv_name": "", "insecure_discovery": False} | options,  # type: ignore[arg-type]
    )


def front(stop: asyncio.Event, port: int, ca: str, **options: str | bool) -> object:
    address = f"127.0.0.1:{port}"
    return start_front(stop, FrontOptions(listen_addr=address, cacert=ca, **options))  # type: ignore[arg-type]


PROXIES = pytest.mark.parametrize("start", [gateway, front])


@pytest.fixture
def records() -> Iterator[Records]:
    with asked_here() as records:
        yield records


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with Server() as server:
        yield server


@PROXIES
async def test_proxies_find_plaintext_members_through_srv_records(
    start: Start, records: Records, server: Server
) -> None:
    """They are taken if asked for, under the plain name of the service or one with a suffix."""
    stop, port = asyncio.Event(), free_port()
    for name, suffix in (("etcd-client", ""), ("etcd-client-blue", "blue")):
        records[f"_{name}._tcp.cluster.test."] = [(0, 0, server.port, "localhost.")]
        domain = {"discovery_srv": "cluster.test", "discovery_srv_name": suffix}
        with pytest.raises(GatewayError, match="no endpoints found"):
            await start(stop, port, "", **domain)
        async with (
            started(start(stop, port, "", insecure_discovery=True, **domain), stop, port),
            AsyncClient(f"127.0.0.1:{port}") as client,
        ):
            await client.put("a", suffix)
        records.clear()
        stop.clear()
    with pytest.raises(GatewayError, match=r"dns lookup errors: .*_etcd-client-ssl.* no such host"):
        await start(stop, port, "", discovery_srv="cluster.test")


@PROXIES
async def test_proxies_accept_discovered_members_only_with_a_certificate_for_the_domain(
    start: Start, records: Records, tmp_path: Path
) -> None:
    # As with etcd the file of authorities may hold an intermediate one alone.
    authority = CertificateAuthority(tmp_path, signed_by=CertificateAuthority(tmp_path, "root"))
    pair = authority.issue("server", hosts=["127.0.0.1", "localhost", "cluster.test"])
    config = secure_config(tmp_path, pair)
    (url,) = config.listen_client_urls
    records["_etcd-client-ssl._tcp.cluster.test."] = [(0, 0, url.port or 0, "localhost.")]
    records["_etcd-client-ssl._tcp.other.test."] = records["_etcd-client-ssl._tcp.cluster.test."]
    stop, port = asyncio.Event(), free_port()
    ca = str(authority.file)
    # The gateway passes TLS through, the other one ends it.
    tls = TLS(ca=ca) if start is gateway else None
    async with Server(config):
        for trusted in (ca, ""):
            domain = "cluster.test" if not trusted else "other.test"
            with pytest.raises(GatewayError, match="no endpoints found"):
                await start(stop, port, trusted, discovery_srv=domain)
        for domain, insecure in (("cluster.test", False), ("other.test", True)):
            running = start(stop, port, ca, discovery_srv=domain, insecure_discovery=insecure)
            async with (
                started(running, stop, port),
                AsyncClient(f"127.0.0.1:{port}", tls=tls) as client,
            ):
                await client.put("a", "b")
            stop.clear()
