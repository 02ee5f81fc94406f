"""`pykvd gateway start` and `pykvd grpc-proxy start`: what they serve, and what they refuse."""

import asyncio
import time
from pathlib import Path

import pytest

from pykvd import AsyncClient, Server
from pykvd.cli import run
from pykvd.client import TLS
from pykvd.client.wire.tls import verifying_context
from pykvd.doctor.samples import Samples
from pykvd.net.http.client import fetch
from pykvd.proxy.front import FrontOptions, start_front
from tests.harness import eventually
from tests.harness.certificates import DAY, CertificateAuthority
from tests.harness.ports import free_port
from tests.integration.proxy.processes import gateway, secure_config, started
from tests.integration.tls.processes import key_flags, secure


async def test_a_gateway_passes_tls_through_and_skips_dead_members(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("server")
    config = secure_config(tmp_path, pair)
    (url,) = config.listen_client_urls
    port, stop = free_port(), asyncio.Event()
    tls = TLS(ca=authority.file)
    async with (
        Server(config),
        started(gateway(stop, port, f"127.0.0.1:{free_port()}", str(url)), stop, port),
    ):
        for _ in range(3):
            async with AsyncClient(f"127.0.0.1:{port}", tls=tls) as client:
                await client.put("a", "b")


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("gateway start --endpoints=:x", 'error parsing endpoint ":x"'),
        ("gateway start --endpoints=,", "no endpoints found"),
        ("gateway start --listen-addr=nowhere", "failed to validate listen address: nowhere"),
        (
            "gateway start --listen-addr=127.0.0.1:2379",
            (
                "SRV or endpoint (127.0.0.1:2379->127.0.0.1:2379) should not resolve to the "
                "gateway listen addr (127.0.0.1:2379)"
            ),
        ),
        ("gateway start --retry-delay=soon", 'invalid argument "soon" for "--retry-delay" flag'),
        ("gateway start --other", "Error: unknown flag: --other"),
        ("gateway stort", 'unknown command "stort" for "pykvd gateway"'),
        ("gateway", "Usage: pykvd gateway"),
        ("grpc-proxy start --debug false", "unexpected extra argument (false)"),
        ("grpc-proxy start --debug=no", 'invalid argument "no" for "--debug" flag'),
        ("grpc-proxy start --namespace", "flag needs an argument: --namespace"),
        ("grpc-proxy start --resolver-prefix=x", "invalid resolver-ttl 0"),
        ("grpc-proxy start --resolver-ttl=5", 'invalid resolver-prefix ""'),
        ("grpc-proxy start --endpoints=,", "endpoints: at least one is needed"),
        ("grpc-proxy start --cert-file=none.pem", "none.pem"),
        ("grpc-proxy start --trusted-ca-file=ca.pem", "--trusted-ca-file needs --cert-file"),
    ],
)
def test_invalid_proxy_command_lines_exit_with_an_explanation(
    words: str, text: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert run(words.split()) == 1
    assert text in capfd.readouterr().err


async def test_a_grpc_proxy_registers_itself_while_only_some_endpoints_have_tls() -> None:
    port, stop = free_port(), asyncio.Event()
    address = f"127.0.0.1:{port}"
    async with Server() as server, server.client() as direct:
        options = FrontOptions(
            listen_addr=address,
            endpoints=(f"http://{server.endpoint}", f"https://127.0.0.1:{free_port()}"),
            advertise_client_url=address,
            resolver_prefix="proxies",
            resolver_ttl=60,
        )
        async with started(start_front(stop, options), stop, port):

            async def registered() -> bool:
                return await direct.get(f"proxies/{address}") is not None

            await eventually(registered, "the registration")


async def test_a_grpc_proxy_registers_itself_and_serves_health_and_metrics() -> None:
    port, stop = free_port(), asyncio.Event()
    address, url = f"127.0.0.1:{port}", f"http://127.0.0.1:{port}"
    async with Server() as server, server.client() as direct:
        options = FrontOptions(
            listen_addr=address,
            endpoints=(server.endpoint,),
            advertise_client_url=address,
            resolver_prefix="proxies",
            resolver_ttl=60,
        )
        async with started(start_front(stop, options), stop, port):

            async def registered() -> bool:
                return await direct.get(f"proxies/{address}") is not None

            await eventually(registered, "the registration")
            async with AsyncClient(address) as client:
                assert [each.client_urls for each in await client.cluster.members()] == [[address]]
            assert (
                await fetch("GET", f"{url}/health", tls=verifying_context())
            ).body == b'{"health":"true","reason":""}'
            assert (
                b"etcd_server_has_leader 1"
                in (await fetch("GET", f"{url}/metrics", tls=verifying_context())).body
            )
            own = (await fetch("GET", f"{url}/proxy/metrics", tls=verifying_context())).body
            assert b"etcd_grpc_proxy_cache_hits_total" in own
        assert not await registered()


async def test_a_grpc_proxy_forwards_at_most_eight_concurrent_metrics_requests_to_a_member(
    monkeypatch,
) -> None:
    asking, most = 0, 0

    async def counted(*arguments, **options):
        nonlocal asking, most
        most = max(most, asking := asking + 1)
        try:
            return await fetch(*arguments, **options)
        finally:
            asking -= 1

    monkeypatch.setattr("pykvd.proxy.pages.fetch", counted)
    monkeypatch.setattr("pykvd.proxy.pages.METRICS_TIMEOUT", 60)
    port, stop, tls = free_port(), asyncio.Event(), verifying_context()
    async with Server() as server:
        options = FrontOptions(listen_addr=f"127.0.0.1:{port}", endpoints=(server.endpoint,))
        async with started(start_front(stop, options), stop, port):
            asked = [fetch("GET", f"http://127.0.0.1:{port}/metrics", tls=tls) for _ in range(12)]
            assert [page.body for page in await asyncio.gather(*asked) if page.status != 200] == []
    assert 0 < most <= 8


async def test_proxy_metrics_report_a_failed_certificate_reload_until_cert_key_and_ca_are_renewed(
    tmp_path,
):
    old = CertificateAuthority(tmp_path, "old", ends=5 * DAY)
    new = CertificateAuthority(tmp_path, "new", ends=500 * DAY)
    of_member = old.issue("member")
    serving = old.issue("serving", ends=3 * DAY)
    dialling = old.issue("dialling", ends=4 * DAY)
    renewed = new.issue("renewed", ends=365 * DAY)
    port, stop = free_port(), asyncio.Event()
    url = f"http://127.0.0.1:{port}"

    async def reported():
        page = await fetch("GET", f"{url}/proxy/metrics", tls=verifying_context(new.file))
        samples = Samples(page.body.decode())
        ends = samples.each("pykvd_certificate_expiry_timestamp_seconds")
        days = {labels["flag"]: round((end - time.time()) / 86400) for labels, end in ends}
        reloads = samples.each("pykvd_tls_reload_failed")
        return days, {labels["flag"] for labels, failed in reloads if failed}

    with secure(*key_flags(of_member)) as member:
        options = FrontOptions(
            listen_addr=f"127.0.0.1:{free_port()}",
            metrics_addr=url,
            endpoints=(member.url,),
            cert_file=str(serving.cert),
            key_file=str(serving.key),
            cert=str(dialling.cert),
            key=str(dialling.key),
            cacert=str(old.file),
        )
        async with started(start_front(stop, options), stop, port):
            for pair in (serving, dialling):
                pair.cert.write_bytes(renewed.cert.read_bytes())
            days = {"cert-file": 3, "cert": 4, "cacert": 5}
            assert await reported() == (days, {"cert-file", "cert"})
            for pair in (serving, dialling, of_member):
                renewed.copy_to(pair)
            old.file.write_bytes(new.file.read_bytes())
            assert await reported() == ({"cert-file": 365, "cert": 365, "cacert": 500}, set())
            page = await fetch("GET", f"{url}/metrics", tls=verifying_context(new.file))
            assert b"etcd_server_has_leader 1" in page.body
