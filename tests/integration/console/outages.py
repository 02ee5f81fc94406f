"""What happens to a store behind an open console: restarts, and restores of several kinds."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

from pykvd import Client
from tests.harness import free_port

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import BrowserContext, Page

    from tests.harness import Server

#: A headless browser has no background tabs.
_SET_HIDDEN = """(hidden) => {
  Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""
_MISDIRECT_SOCKETS = """window.WebSocket = class extends WebSocket {
  constructor(url, protocols) {
    super(`${url}/refused`, protocols);
  }
}"""


def refuse_websockets(context: BrowserContext) -> None:
    """Let the handshakes of pages that are loaded from now on fail, as behind some proxies."""
    context.add_init_script(_MISDIRECT_SOCKETS)


@contextmanager
def in_background(*pages: Page) -> Iterator[None]:
    """Hide the pages for the time of a block, as if the user had turned to a terminal."""
    for page in pages:
        page.evaluate(_SET_HIDDEN, True)
    yield
    for page in pages:
        page.evaluate(_SET_HIDDEN, False)


@contextmanager
def out_of_sight(server: Server) -> Iterator[Client]:
    """Run a stopped server on a port that no page knows, and stop it again."""
    known_port = server.client_port
    server.client_port = free_port()
    server.start()
    with Client(server.endpoint) as client:
        yield client
    server.stop()
    server.client_port = known_port


def restore_snapshot(server: Server, *flags: str) -> None:
    """Give a stopped server the data of `backup.db` in its home, and so a new cluster ID."""
    shutil.rmtree(server.data)
    peer = f"http://127.0.0.1:{server.peer_port}"
    command = [sys.executable, "-m", "pykvctl", "snapshot", "restore", server.home / "backup.db"]
    member = [f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"]
    subprocess.run(
        [*command, f"--data-dir={server.data}", *member, *flags], check=True, capture_output=True
    )


def copy_directory(server: Server) -> None:
    """Back up the data directory of a running server, which is stopped meanwhile."""
    server.stop()
    shutil.copytree(server.data, server.home / "copy")
    server.start()


def restore_directory(server: Server) -> None:
    """Give a stopped server the data of `copy_directory`; its cluster ID stays."""
    shutil.rmtree(server.data)
    (server.home / "copy").rename(server.data)
