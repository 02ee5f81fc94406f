"""The page Load."""

import pytest

from pykvd import Client
from tests.harness import PYKVD, running
from tests.integration.console.browser import console, reload
from tests.integration.metrics.busy import EVERY_REQUEST, busy

pytestmark = pytest.mark.long

KEY = "/<img src=x onerror=alert(1)>/\u202e/key"


def test_the_load_page_escapes_html_in_busy_prefixes_and_slow_requests(browser):
    with (
        running(PYKVD, EVERY_REQUEST) as server,
        Client(server.endpoint) as client,
        console(browser, server.url) as tab,
        busy(lambda: client.put(KEY, "v")),
    ):
        page = tab.open("#/load")
        page.get_by_label("By").select_option("PREFIX")
        reload(page)
        shown = "/<img src=x onerror=alert(1)>/\\u{202e}/"
        page.get_by_role("region", name="Busiest now").get_by_text(shown, exact=True).wait_for()
        page.get_by_role("region", name="Slow requests").get_by_text(shown).first.wait_for()
        assert page.locator("[data-label=Status]").first.inner_text() == "OK"
        assert page.locator("main img").count() == 0
