"""The pictures in docs/console.md.

With `PYKVD_SCREENSHOTS=docs/images` in the environment this test makes them anew.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pykvd import Client
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

pytestmark = [pytest.mark.long, pytest.mark.needs_cpu]

PAGE = Path(__file__).parents[3] / "docs" / "console.md"
SIZE = {"width": 1200, "height": 600}
#: The browser's start must cause no election, which would spoil the verdict.
FLAGS = ("--heartbeat-interval=300", "--election-timeout=3000")
GATEWAY = """\
listen: 0.0.0.0:8443
timeout: 30  # seconds
routes:
  - path: /orders
    service: orders
  - path: /search
    service: search
"""


def fill(client: Client) -> None:
    for number in range(40):
        client.put(f"/shop/orders/2026/{number:04}", json.dumps({"items": number % 5 + 1}))
        client.put(f"/shop/customers/{number:04}", json.dumps({"name": f"customer {number}"}))
    config = {
        "currency": "EUR",
        "database": '{"host": "db.internal", "port": 5432, "pool": 20}',
        "features/dark-mode": "true",
        "features/new-checkout": '{"enabled": true, "rollout": 0.25}',
        "gateway.yaml": GATEWAY,
        "log-level": "info",
    }
    for name, value in config.items():
        client.put(f"/shop/config/{name}", value)
    for requests in (100, 250):
        limits = {"requests": requests, "burst": 20, "regions": ["eu", "us"]}
        client.put("/shop/config/limits", json.dumps(limits))
    client.put("/shop/config/maintenance", "search reindexes", lease=client.lease(3600))
    for number in (1, 2, 3):
        client.put(f"/shop/services/api-{number}", f"10.0.0.{number}", lease=client.lease(3600))


def test_the_manuals_screenshots_can_be_taken_from_a_live_cluster(
    browser: Browser, tmp_path: Path
) -> None:
    out = Path(os.environ.get("PYKVD_SCREENSHOTS", tmp_path))

    def shoot(page: Page, name: str, *wanted: str) -> None:
        for selector in wanted:
            page.locator(selector).first.wait_for()
        page.screenshot(path=out / f"console-{name}.png", animations="disabled")
        assert f"images/console-{name}.png" in PAGE.read_text()

    with clustered(("n1", "n2", "n3"), flags=FLAGS) as cluster:
        cluster.start()
        leader = cluster.leader()
        with Client(leader.endpoint) as client:
            fill(client)
            with console(browser, leader.url, viewport=SIZE) as tab:
                page = tab.open("#/keys//shop/config/")
                shoot(page, "keys", ".listing time", ".tree :text('log-level')", "#verdict.ok")
                page = tab.open("#/key//shop/config/limits?tab=history")
                shoot(page, "history", ".diff")
            size = SIZE | {"height": 1010}
            with console(browser, leader.url, viewport=size, color_scheme="dark") as tab:
                page = tab.open("#/cluster")
                next(member for member in cluster if member is not leader).kill()
                for number in range(60_000):  # until there are metrics of half a minute to show
                    client.put("/shop/visits", str(number))
                    if number % 100 == 0 and page.locator(".plot path").count():
                        break
                shoot(page, "cluster", ".card.down", "#verdict:not(.ok)")
