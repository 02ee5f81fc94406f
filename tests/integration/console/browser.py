"""Debian's Chromium, driven by Playwright; tests are skipped where either is missing."""

from __future__ import annotations

import shutil
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from playwright.sync_api import Browser, Locator, Page, Request

PROGRAM = shutil.which("chromium") or shutil.which("google-chrome")
TIMEOUT_MS = 30_000
LOAD_TRIES = 5
ERROR_PAGE_MS = 2_000
NETWORK_CHANGED = "net::ERR_NETWORK_CHANGED"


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


def reload(page: Page) -> None:
    """Load a page of the console anew."""
    _load(page, page.reload)


def _load(page: Page, navigate: Callable[[], object]) -> None:
    """Navigate until the document and its first script have arrived.

    Chromium drops its requests when the machine gets or loses a network interface, and other tests
    make those. `start.js` asks again for the rest of the page, but nothing does so for these two.
    """
    from playwright.sync_api import Error

    failed: list[Request] = []

    def note_failure(request: Request) -> None:
        failed.append(request)

    page.on("requestfailed", note_failure)
    try:
        for _ in range(LOAD_TRIES):
            failed.clear()
            try:
                navigate()
            except Error as error:
                if NETWORK_CHANGED not in str(error):
                    raise
                # Chromium's error page is still to come, and would interrupt the next navigation.
                page.wait_for_timeout(ERROR_PAGE_MS)
                continue
            lost = [each.url for each in failed if each.failure == NETWORK_CHANGED]
            if not any(url.endswith("/start.js") for url in lost):
                return
            # Going to the page's own address would load nothing.
            navigate = page.reload
        pytest.fail(f"the network has changed during {LOAD_TRIES} loads of {page.url}")
    finally:
        page.remove_listener("requestfailed", note_failure)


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
        """Show an address of the console."""
        _load(self.page, partial(self.page.goto, self.url + address))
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


def press(place: Page | Locator, name: str) -> None:
    """Click the button whose label has `name`."""
    place.get_by_role("button", name=name).click()


def focused(page: Page) -> str:
    """The text of the element that has the focus."""
    text: str = page.evaluate("document.activeElement.textContent")
    return text


def log_in(page: Page, name: str = "root") -> None:
    """Answer the login dialog with the password `pw`."""
    dialog = page.get_by_role("dialog", name="Log in")
    dialog.get_by_label("Name").fill(name)
    dialog.get_by_label("Password").fill("pw")
    press(dialog, "Log in")
    dialog.wait_for(state="detached")
