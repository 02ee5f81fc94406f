"""Members that find each other by the URL of a token."""

import asyncio
import http.client
import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pykvd import Config
from pykvd.cluster.discovery import tokens
from pykvd.cluster.discovery.errors import DiscoveryError, FullError
from pykvd.config.urls import URL, format_urls
from pykvd.store.datadir.known_cluster import DiscoveryReceipt
from tests.harness import ETCD, PYKVD, Client, Kind, Server, WatchStream, running, wait_until
from tests.harness.listener import forward, listening
from tests.integration.auth.rpc_table import ROWS
from tests.integration.discovery.processes import seekers
from tests.integration.v2.exchanges import ask

#: `pykvd discovery`, the service of one's own.
SERVICE = replace(PYKVD, command=(*PYKVD.command, "discovery"))
KEYS = "/v2/keys/discovery"


@pytest.fixture(
    scope="module",
    params=[
        pytest.param((PYKVD, ("--enable-v2", "--discovery-service")), id="pykvd"),
        pytest.param(
            (ETCD, ("--enable-v2",)), id="etcd", marks=[pytest.mark.etcd, pytest.mark.long]
        ),
    ],
)
def service(request: pytest.FixtureRequest) -> Iterator[Server]:
    kind: Kind = request.param[0]
    if not kind.installed():
        pytest.skip(f"{kind.name} is not installed (Debian: etcd-server)")
    with running(*request.param) as service:
        yield service


def token(service: Server, name: str, size: str) -> str:
    """The URL of a new token, made by hand as the manual of etcd says."""
    assert ask(service, "PUT", f"{KEYS}/{name}/_config/size", f"value={size}").status == 201
    return f"{service.url}{KEYS}/{name}"


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


async def join(config: Config) -> dict[str, tuple[URL, ...]]:
    """Each name has its own directory for the length of a test."""
    return await tokens.join(config, DiscoveryReceipt(Path(config.name)))


def member(url: str, number: int, **options: Any) -> Config:
    urls = (URL.parse(f"http://127.0.0.1:{number}"),)
    values = {"name": f"n{number}", "initial_advertise_peer_urls": urls, "discovery": url}
    return Config(**{**values, **options})


async def test_members_with_one_discovery_token_find_each_other_and_an_extra_member_is_refused(
    service: Server,
) -> None:
    url = token(service, "three", "3")
    async with asyncio.timeout(60):
        found = await asyncio.gather(*(join(member(url, number)) for number in (1, 2, 3)))
        assert [sorted(each) for each in found] == [["n1", "n2", "n3"]] * 3
        assert format_urls(found[0]["n2"]) == "http://127.0.0.1:2"
        # One that was interrupted before it had data finds its place again.
        assert sorted(await join(member(url, 2))) == ["n1", "n2", "n3"]
        # One that has lost its directory since then forms no second cluster.
        shutil.rmtree("n2")
        with pytest.raises(DiscoveryError, match="the token has been used"):
            await join(member(url, 2))
        with pytest.raises(FullError) as caught:
            await join(member(url, 4))
    assert sorted(caught.value.peer_urls) == [f"http://127.0.0.1:{n}" for n in (1, 2, 3)]


@pytest.mark.parametrize(
    ("size", "text"),
    [("many", "discovery: size key is bad"), ("0", "discovery: size key is bad")],
)
async def test_a_discovery_token_with_an_invalid_size_fails_the_join(
    service: Server, size: str, text: str
) -> None:
    url = token(service, f"size-{size}", size)
    with pytest.raises(DiscoveryError) as caught:
        await join(member(url, 1))
    assert str(caught.value) == f"failed to join discovery cluster ({text})"


async def test_discovery_fails_for_an_unknown_token_or_a_url_that_is_no_service(
    service: Server,
) -> None:
    token(service, "other", "1")  # etcd names the first directory that is missing
    with pytest.raises(DiscoveryError, match=r"\(100: Key not found \(/discovery/none\) \[\d+\]\)"):
        await join(member(f"{service.url}{KEYS}/none", 1))
    with pytest.raises(DiscoveryError, match="bad discovery endpoint"):
        await join(member(f"{service.url}/version", 1))


async def test_discovery_fails_if_a_member_name_is_registered_at_two_addresses(
    service: Server,
) -> None:
    url = token(service, "names", "2")
    ask(service, "PUT", f"{KEYS}/names/1", "value=n1=http://127.0.0.1:9")
    with pytest.raises(DiscoveryError, match="found duplicate name"):
        await join(member(url, 1))


async def test_discovery_works_through_an_http_proxy(service: Server) -> None:
    """An HTTP proxy is sent whole URLs."""
    url = token(service, "proxied", "1").replace("127.0.0.1", "discovery.invalid")
    asked = []

    def note(data: bytes) -> bytes:
        asked.extend(re.findall(r"^\w+ (\S+) HTTP/", data.decode()))
        return data

    with listening(lambda client: forward(client, service.client_port, requests=note)) as port:
        async with asyncio.timeout(30):
            found = await join(member(url, 1, discovery_proxy=f"http://127.0.0.1:{port}"))
    assert asked
    assert list(found) == ["n1"]
    assert all(target.startswith("http://discovery.invalid") for target in asked)


def get(service: Server, path: str, method: str = "GET") -> tuple[int, str]:
    connection = http.client.HTTPConnection(service.endpoint, timeout=20)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def test_the_discovery_service_refuses_invalid_sizes_and_v3_calls() -> None:
    with running(SERVICE, ["--enable-v2"]) as service:
        for size in ("0", "x", "1001", "-1"):
            assert get(service, f"/new?size={size}")[0] == 400
        status, url = get(service, "/new?size=1")
        path = url.removeprefix(service.url)
        assert (status, len(path)) == (200, 33)
        assert get(service, f"{path}/_config/size")[0] == 200
        assert get(service, f"{path}/_config/size", "DELETE")[0] == 405
        assert get(service, path, "DELETE")[0] == 405
        assert get(service, "/" + "0" * 32)[0] == 404
        assert get(service, f"{path}?dir=true&ttl=1&prevExist=true", "PUT")[0] == 405
        assert get(service, f"{path}/member?value=a", "PUT")[0] == 201
        assert get(service, f"{path}/member/../_config/size?value=2", "PUT")[0] == 307
        assert get(service, f"{path}/member", "DELETE")[0] == 200
        for other in ("/v2/keys/_etcd/registry", "/v2/members", "/v3/kv/range", "/debug/vars"):
            assert {get(service, other, method)[0] for method in ("GET", "POST")} == {404}
        assert get(service, "/health")[0] == 200
        with Client(service.endpoint) as client:
            for row in ROWS:
                if "Watch" not in row.path:
                    assert row.act(client, ()).code == "UNIMPLEMENTED", row.path
            with WatchStream(client) as stream:
                stream.wait(lambda: stream.failure is not None, "the refusal")


@pytest.mark.long
def test_a_member_beyond_the_discovery_size_becomes_a_proxy_or_exits() -> None:
    with running(SERVICE) as service:
        url = get(service, "/new?size=1")[1]
        with seekers(f"--discovery={url}", names=["n1"]) as cluster:
            cluster.start()
            late = cluster.another("n2")
            late.spawn()
            wait_until(
                lambda: "proxy: listening for client requests" in late.messages(), "the proxy"
            )
            log = late.messages()
            assert "discovery cluster full, falling back to proxy" in log
            assert f"proxy: using peer urls [{cluster['n1'].peer_url}]" in log
            assert get(late, "/health")[1] == '{"health":"true","reason":""}'
            assert late.id == cluster["n1"].id  # gRPC, answered by the member
            assert late.stop() == 0
            late.flags = (*late.flags, "--discovery-fallback=exit")
            late.spawn()
            assert late.wait_exit() == 1
            assert "discovery: cluster is full" in late.messages()
