"""`pykvctl ui`: the console on a local port, in front of a server."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import pytest
from websockets.sync.client import connect

from pykvd import Client
from tests.harness import ETCD, running
from tests.integration.console.browser import console, press
from tests.integration.console.editing import review_edit, save
from tests.integration.console.local_console import local_console
from tests.integration.http.serving import Connection, call, get

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Browser

    from tests.harness import Server

TIMEOUT = 30


@pytest.fixture(scope="module")
def address(server: Server) -> Iterator[tuple[str, str]]:
    """Where the local console is: `host:port`, and the secret path in front of everything."""
    with local_console(server.endpoint) as found:
        url = urlsplit(found)
        yield url.netloc, url.path


@pytest.mark.long
def test_pykvctl_ui_serves_the_page_and_forwards_calls_to_the_server(
    address: tuple[str, str], client: Client
) -> None:
    endpoint, secret = address
    client.put("k", "value")
    assert b"<script" in get(endpoint, f"{secret}/ui/").body
    found = call(endpoint, f"{secret}/v3/kv/range", {"key": "aw=="}).json
    assert found["kvs"][0]["value"] == "dmFsdWU="
    refused = call(endpoint, f"{secret}/v3/kv/range", {})
    assert (refused.status, refused.json["message"]) == (400, "etcdserver: key is not provided")


@pytest.mark.long
def test_pykvctl_ui_forwards_watch_streams(address: tuple[str, str], client: Client) -> None:
    endpoint, secret = address
    revision = client.put("watched", "x").revision
    with Connection(endpoint) as connection:
        body = b'{"create_request": {"key": "d2F0Y2hlZA==", "start_revision": %d}}' % revision
        head = f"POST {secret}/v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}"
        connection.send(head.encode() + b"\r\n\r\n" + body)
        while b'"events"' not in (line := connection.line()):
            assert line


def test_pykvctl_ui_starts_each_watch_of_a_websocket_as_it_arrives(
    address: tuple[str, str],
) -> None:
    endpoint, secret = address
    with connect(f"ws://{endpoint}{secret}/v3/watch", proxy=None) as socket:
        for _ in range(2):
            socket.send('{"create_request": {"key": "aw=="}}')
            assert json.loads(socket.recv(TIMEOUT))["result"]["created"]


@pytest.mark.parametrize("count", [1, 500])
def test_pykvctl_ui_ends_a_stream_after_answering_all_requests_of_its_body(
    address: tuple[str, str], client: Client, count: int
) -> None:
    endpoint, secret = address
    body = b'{"ID": %d}' % client.lease(600).id * count
    with Connection(endpoint) as connection:
        head = f"POST {secret}/v3/lease/keepalive HTTP/1.1\r\nHost: localhost"
        connection.send(f"{head}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
        assert connection.answer().body.count(b'"TTL":"600"') == count


@pytest.mark.long
def test_pykvctl_ui_refuses_requests_without_its_secret_path_or_with_a_foreign_host(
    address: tuple[str, str],
) -> None:
    endpoint, secret = address
    assert get(endpoint, "/ui/").status == 404
    assert call(endpoint, "/v3/kv/range", {"key": "aw=="}).status == 404
    with Connection(endpoint) as connection:
        connection.send(f"GET {secret}/ui/ HTTP/1.1\r\nHost: evil.example\r\n\r\n".encode())
        assert connection.answer().status == 421


@pytest.mark.long
@pytest.mark.etcd
def test_pykvctl_ui_shows_edits_and_maintains_a_real_etcd(browser: Browser) -> None:
    with (
        running(ETCD) as etcd,
        Client(etcd.endpoint) as client,
        local_console(etcd.endpoint) as url,
    ):
        for value in ("1", "2"):
            client.put("/far/key", value)
        with console(browser, url) as tab:
            page = tab.open("#/keys//far/")
            page.get_by_role("treeitem", name="key", exact=True).wait_for()
            client.put("/far/new", "x")
            page.get_by_role("treeitem", name="new", exact=True).wait_for()
            page.locator(".listing").get_by_role("link", name="new").wait_for()
            lacking = page.get_by_role("button", name="Deleted keys")
            assert lacking.is_disabled()
            assert "pykvd does" in lacking.get_attribute("title")
            page = tab.open("#/key//far/key?tab=history")
            page.get_by_role("option").nth(1).click()
            page.locator(".diff td.added:not(.number)", has_text="1").wait_for()
            lease = client.lease(600)
            client.put("/far/new", "x", lease=lease)
            save(review_edit(tab, "/far/new", "edited"))
            edited = client.get("/far/new")
            assert (edited.value, edited.lease) == (b"edited", lease.id)
            page = tab.open("#/cluster")
            for action, outcome in (("Compact", "is gone"), ("Defragment", "is defragmented")):
                press(page, action)
                if action == "Compact":
                    press(page, "Review")
                press(page.get_by_role("dialog"), action)
                page.get_by_text(outcome).wait_for()
            page.get_by_text("This server keeps no metrics of the last hour").wait_for()
            page.locator("#verdict").get_by_text("1/1 members up").wait_for()
            tab.open("#/access").get_by_text("Authentication is disabled").wait_for()
