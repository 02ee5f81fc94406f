"""Every flag of `pykvd grpc-proxy start` does something, or a warning says that it does not."""

import asyncio
import contextlib
import json
import socket
import ssl
import sys
from asyncio.subprocess import DEVNULL
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import IO

import h2.config
import h2.connection
import h2.events
import pytest
from cryptography import x509

from pykvd import AsyncClient, Config, Server
from pykvd.cli import run
from pykvd.client.errors import EtcdError
from pykvd.client.wire.tls import verifying_context
from pykvd.config.urls import URL
from pykvd.net.http.client import fetch
from pykvd.proxy import commands
from pykvd.proxy.forwarding import Forwarder
from pykvd.proxy.front import FrontOptions
from tests.harness import eventually
from tests.harness.listener import listening_on_loop
from tests.harness.ports import free_port

#: `etcd grpc-proxy start --help` of 3.4 to 3.7, each with a value that is not its default.
FLAGS = {
    "--advertise-client-url": "a:1",
    "--auto-tls": "",
    "--cacert": "ca.pem",
    "--cert": "a.pem",
    "--cert-file": "b.pem",
    "--client-crl-file": "c.pem",
    "--data-dir": "d",
    "--debug": "",
    "--dial-keepalive-time": "1s",
    "--dial-keepalive-timeout": "1s",
    "--discovery-srv": "example.com",
    "--discovery-srv-name": "blue",
    "--enable-pprof": "",
    "--endpoints": "a:1,b:2",
    "--endpoints-auto-sync-interval": "1s",
    "--experimental-enable-grpc-logging": "",
    "--experimental-leasing-prefix": "x",
    "--experimental-serializable-ordering": "",
    "--grpc-keepalive-interval": "1s",
    "--grpc-keepalive-min-time": "1s",
    "--grpc-keepalive-timeout": "1s",
    "--insecure-discovery": "",
    "--insecure-skip-tls-verify": "",
    "--key": "e.pem",
    "--key-file": "f.pem",
    "--listen-addr": "a:1",
    "--listen-cipher-suites": "A,B",
    "--max-concurrent-streams": "7",
    "--max-recv-bytes": "7",
    "--max-send-bytes": "7MiB",
    "--metrics-addr": "a:1",
    "--namespace": "x",
    "--permit-without-stream": "",
    "--resolver-prefix": "x",
    "--resolver-ttl": "7",
    "--self-signed-cert-validity": "7",
    "--tls-max-version": "TLS1.2",
    "--tls-min-version": "TLS1.3",
    "--trusted-ca-file": "g.pem",
}


def test_every_flag_takes_effect_or_warns_that_it_has_none(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    seen: list[FrontOptions] = []

    async def start(_stop: asyncio.Event, options: FrontOptions) -> None:
        seen.append(options)
        commands._log.debug("debugging")

    monkeypatch.setattr(commands, "start_front", start)
    for flag, value in FLAGS.items():
        words = [f"{flag}={value}"] if value else [flag]
        assert run(["grpc-proxy", "start", *words]) == 0, flag
        log = capfd.readouterr().err
        field = flag[2:].replace("-", "_")
        if hasattr(FrontOptions, field):
            changed = getattr(seen[-1], field)
            assert changed != getattr(FrontOptions(), field)
            assert replace(FrontOptions(), **{field: changed}) == seen[-1]
            assert not log
        elif flag == "--debug":
            assert "debugging" in log
        else:
            assert f"{flag} has no effect" in json.loads(log)["msg"]
    run(["grpc-proxy", "start"])
    assert (seen[-1], capfd.readouterr().err) == (FrontOptions(), "")


def test_boolean_flags_take_values_and_repeated_list_flags_accumulate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen = []

    async def start(_stop: asyncio.Event, *front: FrontOptions, **gateway: object) -> None:
        seen.append(vars(front[0]) if front else gateway)

    monkeypatch.setattr(commands, "start_front", start)
    monkeypatch.setattr(commands, "start_gateway", start)
    for proxy in ("gateway", "grpc-proxy"):
        for value in (True, False):
            flags = ["--endpoints=a:1,b:2", "--endpoints", "c:3", f"--insecure-discovery={value}"]
            assert run([proxy, "start", *flags]) == 0
            assert seen[-1]["endpoints"] == ("a:1", "b:2", "c:3")
            assert seen[-1]["insecure_discovery"] is value
    switches = [f"{flag}=false" for flag, value in FLAGS.items() if not value]
    assert run(["grpc-proxy", "start", *switches]) == 0
    assert seen[-1] == vars(FrontOptions())


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with Server() as server:
        yield server


@contextlib.asynccontextmanager
async def started(*flags: str, log: int | IO[str] = DEVNULL) -> AsyncIterator[str]:
    """The address of a proxy that runs as a process."""
    address = f"127.0.0.1:{free_port()}"
    words = ["-m", "pykvd", "grpc-proxy", "start", f"--listen-addr={address}", *flags]
    process = await asyncio.create_subprocess_exec(sys.executable, *words, stderr=log)

    async def accepts() -> bool:
        assert process.returncode is None
        with contextlib.suppress(OSError):
            _, writer = await asyncio.open_connection(*address.split(":"))
            writer.close()
            return True
        return False

    try:
        await eventually(accepts, "the proxy to listen")
        yield address
    finally:
        if process.returncode is None:
            process.terminate()
        assert await process.wait() == 0


def handshake(address: str, version: ssl.TLSVersion) -> ssl.SSLSocket:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = context.maximum_version = version
    context.set_alpn_protocols(["h2"])
    host, port = address.split(":")
    return context.wrap_socket(socket.create_connection((host, int(port)), 60))


async def test_the_proxy_obeys_its_tls_version_cipher_and_validity_flags(
    tmp_path: Path, server: Server
) -> None:
    common = f"--endpoints={server.endpoint}", "--auto-tls", f"--data-dir={tmp_path}"
    suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    flags = "--tls-max-version=TLS1.2", f"--listen-cipher-suites={suite}"
    async with started(*common, *flags, "--self-signed-cert-validity=3") as address:
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            await asyncio.to_thread(handshake, address, ssl.TLSVersion.TLSv1_3)
        with await asyncio.to_thread(handshake, address, ssl.TLSVersion.TLSv1_2) as session:
            assert session.cipher()[0] == "ECDHE-ECDSA-AES256-GCM-SHA384"  # type: ignore[index]
            shown = x509.load_der_x509_certificate(session.getpeercert(binary_form=True) or b"")
            assert (shown.not_valid_after_utc - shown.not_valid_before_utc).days == 3 * 365
    async with started(*common, "--tls-min-version=TLS1.3") as address:
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            await asyncio.to_thread(handshake, address, ssl.TLSVersion.TLSv1_2)
        with await asyncio.to_thread(handshake, address, ssl.TLSVersion.TLSv1_3):
            pass


def events(address: str, pings: int) -> Iterator[h2.events.Event]:
    """What a server says to a client with an open call, that pings and then is silent."""
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), 60) as sock:
        wire = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True))
        wire.initiate_connection()
        head = {":method": "POST", ":scheme": "http", ":authority": "a"}
        head |= {":path": "/etcdserverpb.Watch/Watch", "content-type": "application/grpc"}
        wire.send_headers(1, [*head.items(), ("te", "trailers")])
        for number in range(pings):
            wire.ping(number.to_bytes(8))
        sock.sendall(wire.data_to_send())
        while data := sock.recv(65536):
            yield from wire.receive_data(data)


async def test_the_proxy_obeys_its_message_size_stream_and_keepalive_flags(server: Server) -> None:
    async with (
        started(
            f"--endpoints={server.endpoint}",
            "--max-send-bytes=3000",
            "--max-recv-bytes=5000",
            "--max-concurrent-streams=7",
            "--grpc-keepalive-min-time=0s",
            "--grpc-keepalive-interval=1s",
            "--grpc-keepalive-timeout=1s",
            "--enable-pprof",
        ) as address,
        AsyncClient(address) as client,
    ):
        for key in "abc":
            await client.put(key, bytes(2000))
        with pytest.raises(EtcdError, match="larger than max"):
            await client.put("d", bytes(4000))
        with pytest.raises(EtcdError, match="unacceptable message"):
            await client.range("", prefix=True)
        assert (await client.get("a")) is not None
        assert (
            await fetch("GET", f"http://{address}/debug/pprof/", tls=verifying_context())
        ).status == 200
        # With the usual five seconds between pings the third one would be one too many.
        heard = await asyncio.to_thread(lambda: list(events(address, pings=9)))
    changed = [each for each in heard if isinstance(each, h2.events.RemoteSettingsChanged)]
    streams = h2.settings.SettingCodes.MAX_CONCURRENT_STREAMS
    assert changed[0].changed_settings[streams].new_value == 7
    assert sum(isinstance(each, h2.events.PingAckReceived) for each in heard) == 9
    assert any(isinstance(each, h2.events.PingReceived) for each in heard)


async def test_the_proxy_updates_its_endpoints_from_the_member_list(tmp_path: Path) -> None:
    """A proxy that was told of one address learns of that which the cluster gives."""
    url = URL.parse(f"http://127.0.0.1:{free_port()}")
    config = Config(
        data_dir=str(tmp_path / "data"),
        listen_client_urls=(url,),
        advertise_client_urls=(url,),
        listen_peer_urls=(),
    )
    port, lines = free_port(), tmp_path / "log"
    other = Forwarder([("127.0.0.1", url.port or 0)])
    await other.listen("127.0.0.1", port)
    flags = f"--endpoints=127.0.0.1:{port}", "--endpoints-auto-sync-interval=20ms"
    with lines.open("w") as log:
        async with (
            Server(config),
            started(*flags, log=log) as address,
            AsyncClient(address) as client,
        ):

            async def told() -> bool:
                return f'"endpoints":["{url}"]' in lines.read_text()

            await eventually(told, "the proxy to ask")
            await other.close()
            await client.put("a", "1")


@pytest.mark.long
async def test_the_proxy_fails_over_from_a_member_that_ignores_keepalive_pings(
    server: Server,
) -> None:
    """By default that takes fifteen seconds."""

    class Silent(asyncio.Protocol):
        def connection_made(self, transport: asyncio.Transport) -> None:
            transport.write(bytes((0, 0, 0, 4, 0, 0, 0, 0, 0)))  # SETTINGS

    async with server.client() as direct:
        await direct.put("a", "1")
    flags = "--dial-keepalive-time=1s", "--dial-keepalive-timeout=1s"
    async with (
        listening_on_loop(Silent) as port,
        started(f"--endpoints=127.0.0.1:{port},{server.endpoint}", *flags) as address,
        AsyncClient(address) as client,
    ):
        assert await client.get("a", timeout=12)
