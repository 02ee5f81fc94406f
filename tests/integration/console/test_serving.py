"""How the console is served: where, to whom, with which headers, and how much of it."""

from __future__ import annotations

import gzip
from typing import TYPE_CHECKING

import pytest

import pykvd
from pykvd.config import Config
from pykvd.config.urls import parse_urls
from tests.harness import free_port
from tests.integration.http.serving import Answer, Connection

if TYPE_CHECKING:
    from collections.abc import Iterator

#: Bytes over the wire, all pages together.
SIZE_MAX = 300_000
DENO = {"User_Agent": "Deno/2.8.0", "Accept_Language": "*"}


def get(endpoint: str, path: str, host: str = "127.0.0.1", **headers: str) -> Answer:
    with Connection(endpoint) as connection:
        lines = [f"GET {path} HTTP/1.1", f"Host: {host}", "Connection: close"]
        lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
        connection.send("\r\n".join([*lines, "", ""]).encode())
        return connection.answer()


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with pykvd.serve() as server:
        yield server.endpoint


def everywhere(**options: object) -> Config:
    """A server that every address of the machine leads to."""
    urls = parse_urls(f"http://0.0.0.0:{free_port()}")
    own = parse_urls("http://db.example:2379")
    return Config(
        listen_client_urls=urls, advertise_client_urls=own, listen_peer_urls=(), **options
    )


def test_the_content_security_policy_allows_only_the_consoles_own_scripts(endpoint: str) -> None:
    answer = get(endpoint, "/ui/")
    policy = dict(
        rule.split(" ", 1) for rule in answer.headers["content-security-policy"].split("; ")
    )
    assert answer.status == 200
    assert b"<script type" in answer.body
    assert policy["default-src"] == "'none'"
    assert policy["script-src"] == policy["connect-src"] == "'self'"
    assert policy["frame-ancestors"] == "'none'"


def test_ui_without_a_trailing_slash_redirects_to_the_console(endpoint: str) -> None:
    assert get(endpoint, "/ui").headers["location"] == "/ui/"


@pytest.mark.parametrize("path", ["/ui/nothing", "/ui/files.py", "/ui/%2e%2e/files.py", "/ui//"])
def test_paths_outside_the_consoles_files_are_not_served(endpoint: str, path: str) -> None:
    assert get(endpoint, path).status in {404, 307}


def test_scripts_are_gzipped_and_a_matching_etag_gets_304(endpoint: str) -> None:
    first = get(endpoint, "/ui/app.js", Accept_Encoding="gzip")
    assert b"addEventListener" in gzip.decompress(first.body)
    again = get(endpoint, "/ui/app.js", If_None_Match=first.headers["etag"])
    assert (again.status, again.body) == (304, b"")


def test_a_post_to_the_console_gets_405(endpoint: str) -> None:
    with Connection(endpoint) as connection:
        assert connection.request("POST", "/ui/").status == 405


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:2379", "127.0.0.1.evil.example", ""]
)
def test_the_console_gives_404_for_an_unlisted_host_header(endpoint: str, host: str) -> None:
    assert get(endpoint, "/ui/", host).status == 404


@pytest.mark.parametrize("host", ["localhost:2379", "127.0.0.1", "[::1]:2379", "pykvd.localhost"])
def test_the_console_is_served_under_local_host_names(endpoint: str, host: str) -> None:
    assert get(endpoint, "/ui/", host).status == 200


def test_the_console_is_off_by_default_on_a_public_address() -> None:
    with pykvd.serve(everywhere()) as server:
        endpoint = f"127.0.0.1:{server.port}"
        assert get(endpoint, "/ui").headers["location"] == "/ui/"
        answer = get(endpoint, "/ui/")
        assert answer.status == 404
        assert b"with --enable-ui to" in answer.body


def test_without_the_json_gateway_the_console_names_the_flag_to_enable_it() -> None:
    with pykvd.serve(Config(enable_grpc_gateway=False), port=0) as server:
        assert b"with --enable-grpc-gateway to" in get(server.endpoint, "/ui/").body


def test_the_root_path_redirects_only_browsers_to_the_console(endpoint: str) -> None:
    assert get(endpoint, "/", Accept="text/html,*/*;q=0.8").headers["location"] == "/ui/"
    assert get(endpoint, "/", Accept="*/*").status == 404
    assert get(endpoint, "/other", Accept="text/html").status == 404


def test_enable_ui_serves_the_console_on_a_public_address_for_whitelisted_hosts() -> None:
    config = everywhere(enable_ui=True, host_whitelist=("console.example", "*"))
    with pykvd.serve(config) as server:
        endpoint = f"127.0.0.1:{server.port}"
        for host in ("10.1.2.3:2379", "db.example", "console.example", "localhost"):
            assert get(endpoint, "/ui/", host, User_Agent="Mozilla/5.0").status == 200
        answer = get(endpoint, "/ui/", "evil.example", User_Agent="Mozilla/5.0")
        assert answer.status == 421
        assert b"--host-whitelist" in answer.body


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"User_Agent": "Prometheus/3.0", "Accept_Encoding": "gzip"}, 200),
        ({"User_Agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4"}, 200),
        ({"User_Agent": "node", "Accept_Language": "*", "Sec_Fetch_Mode": "cors"}, 200),
        ({"Origin": "http://any.example", "Upgrade": "websocket"}, 200),
        ({"Origin": "http://any.example"}, 421),
        ({"User_Agent": "node", "Accept_Language": "*"}, 421),
        (DENO, 200),
        (DENO | {"Accept_Encoding": "identity"}, 200),
        (DENO | {"Accept_Encoding": "gzip,br"}, 200),
        ({"User_Agent": "shop", "Accept_Language": "de", "Accept_Encoding": "gzip,br"}, 200),
        # What Firefox sends for a page that sets Deno's headers.
        (DENO | {"Accept_Encoding": "gzip, deflate"}, 421),
        (DENO | {"Accept_Encoding": "identity", "Range": "bytes=0-"}, 421),
    ],
)
def test_only_non_browser_clients_may_use_any_host_name(
    endpoint: str, headers: dict[str, str], status: int
) -> None:
    assert get(endpoint, "/version", "any.example", **headers).status == status


def test_the_console_gives_404_when_enable_ui_is_false() -> None:
    with pykvd.serve(Config(enable_ui=False), port=0) as server:
        assert get(server.endpoint, "/ui/").status == 404


def test_the_metrics_port_does_not_serve_the_console() -> None:
    metrics = parse_urls(f"http://127.0.0.1:{free_port()}")
    with pykvd.serve(Config(enable_ui=True, listen_metrics_urls=metrics), port=0):
        endpoint = metrics[0].address
        assert get(endpoint, "/metrics").status == 200
        assert get(endpoint, "/ui/").status == 404


def test_all_console_files_together_stay_below_the_size_limit(endpoint: str) -> None:
    folder = pykvd.__path__[0] + "/api/console/static"
    from pathlib import Path

    names = [path for path in Path(folder).rglob("*") if path.suffix != ".LICENSE"]
    names = [path.relative_to(folder) for path in names if path.is_file()]
    sizes = {name: get(endpoint, f"/ui/{name}", Accept_Encoding="gzip") for name in names}
    assert {answer.status for answer in sizes.values()} == {200}
    assert sum(len(answer.body) for answer in sizes.values()) < SIZE_MAX
