"""The pictures in docs/console.md.

With `PYKVD_SCREENSHOTS=docs/images` in the environment this test makes them anew.
"""

from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from threading import Event
from typing import TYPE_CHECKING

import pytest

from pykvd import Client
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console
from tests.integration.doctor.visits import troubles

if TYPE_CHECKING:
    from collections.abc import Iterator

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


@contextmanager
def working(client: Client) -> Iterator[None]:
    """Three queues, one of them with a worker, and two schedules, one of which has failed."""

    def refuse(*_: object) -> None:
        raise ConnectionError("the bank does not respond")

    client.queue("payments").put_many(["order 7", "order 9"])
    client.queue("payments").work(refuse, attempts=1, burst=True)
    client.queue("thumbnails").put_many(["a.png"] * 5)
    client.queue("thumbnails").put("b.png", delay=600)
    stop = Event()
    with client.queue("thumbnails").claim(), ThreadPoolExecutor() as pool:
        pool.submit(client.schedule, "clean-up", timedelta(hours=1), lambda *_: None, stop=stop)
        pool.submit(client.schedule, "invoices", timedelta(days=1), refuse, stop=stop)
        try:
            yield
        finally:
            stop.set()


def without_load(route) -> None:
    """Pass the verdict on, without what it finds about a busy test machine."""
    verdict = route.fetch().json()
    found = troubles(verdict)
    status = found[0]["severity"] if found else "ok"
    route.fulfill(json=verdict | {"findings": found, "status": status})


def set_length(queue, waiting: int) -> None:
    while queue.counts().waiting > waiting:
        queue.get()
    queue.put_many(["welcome"] * (waiting - queue.counts().waiting))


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
                tab.page.route("**/doctor", without_load)
                page = tab.open("#/keys//shop/config/")
                shoot(page, "keys", ".listing time", ".tree :text('log-level')", "#verdict.ok")
                page = tab.open("#/key//shop/config/limits?tab=history")
                shoot(page, "history", ".diff")
                with working(client):
                    page.set_viewport_size(SIZE | {"height": 880})
                    client.queue("mail").put("welcome")
                    page = tab.open("#/queues")
                    for waiting in (12, 30, 41, 36):
                        set_length(client.queue("mail"), waiting)
                        page.get_by_role("img", name=f"now waiting {waiting}").wait_for()
                    shoot(page, "queues", ".schedules .failure", "#verdict.ok")
                page.unroute_all(behavior="wait")
            size = SIZE | {"height": 1010}
            with console(browser, leader.url, viewport=size, color_scheme="dark") as tab:
                tab.page.route("**/doctor", without_load)
                page = tab.open("#/cluster")
                next(member for member in cluster if member is not leader).kill()
                for number in range(60_000):  # until there are metrics of half a minute to show
                    client.put("/shop/visits", str(number))
                    if number % 100 == 0 and page.locator(".plot path").count():
                        break
                shoot(page, "cluster", ".card.down", "#verdict summary:has-text('is down')")
                page.unroute_all(behavior="wait")
