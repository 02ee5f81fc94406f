"""Debian's Chromium, driven by Playwright; tests are skipped where either is missing."""

from __future__ import annotations

import shutil
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Browser, Page

PROGRAM = shutil.which("chromium") or shutil.which("google-chrome")
TIMEOUT_MS = 30_000


@contextmanager
def browsing() -> Iterator[Browser]:
    """Run a browser, or skip and say what is missing."""
    playwright = pytest.importorskip("playwright.sync_api", reason="playwright is not installed")
    if PROGRAM is None:
        pytest.skip("no browser: chromium is not installed")
    with playwright.sync_playwright() as driver:
        # Containers have no place for Chromium's own sandbox; it opens nothing but our pages.
        flags = ["--no-sandbox", "--no-proxy-server", "--host-resolver-rules=MAP *.test 127.0.0.1"]
        browser = driver.chromium.launch(executable_path=PROGRAM, args=flags)
        try:
            yield browser
        finally:
            browser.close()


class Console:
    """A tab of the browser at one server's console; complaints of the page fail the test."""

    def __init__(self, browser: Browser, url: str, **options: Any) -> None:
        self.url = f"{url}/ui/"
        self.complaints: list[str] = []
        options = {"viewport": {"width": 1280, "height": 800}, "locale": "en-GB"} | options
        self.context = browser.new_context(**options)
        self.context.set_default_timeout(TIMEOUT_MS)
        self.new_window()

    def new_window(self) -> None:
        """Go on in a new page. The earlier ones stay visible, and share its connections."""
        self.page: Page = self.context.new_page()
        self.page.on("pageerror", lambda error: self.complaints.append(str(error)))
        self.page.on("dialog", lambda dialog: self.complaints.append(f"dialog: {dialog.message}"))
        self.page.on("console", self._heard)

    def _heard(self, message: Any) -> None:
        # Refused requests are a part of some tests; the page says what they mean.
        is_refusal = message.text.startswith(("Failed to load resource", "WebSocket connection to"))
        if message.type == "error" and not is_refusal:
            self.complaints.append(message.text)

    def open(self, address: str = "") -> Page:
        """Show an address of the console.

        The page loads its parts again when the machine gets or loses a network interface, as other
        tests make them; for the document itself that is the browser's task, or here ours.
        """
        from playwright.sync_api import Error

        for left in reversed(range(5)):
            try:
                self.page.goto(self.url + address)
                break
            except Error as error:
                if not left or "ERR_NETWORK_CHANGED" not in str(error):
                    raise
        self.page.locator("header nav a[aria-current]").wait_for()
        return self.page

    def check(self) -> None:
        """Raise AssertionError if the page had something to complain about."""
        complaints, self.complaints = self.complaints, []
        assert not complaints, complaints


@contextmanager
def console(browser: Browser, url: str, **options: Any) -> Iterator[Console]:
    """A tab for the time of a block."""
    tab = Console(browser, url, **options)
    try:
        yield tab
        tab.check()
    finally:
        tab.context.close()


#: The elements that reach beyond the right edge of the window.
CUT_OFF = """[...document.querySelectorAll("body *")]
    .filter((each) => each.getBoundingClientRect().right > innerWidth)
    .map((each) => each.outerHTML.slice(0, 80))"""
