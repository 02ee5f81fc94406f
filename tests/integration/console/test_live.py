"""What others write appears on the page, whatever becomes of its requests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from pykvd import Client
from pykvd.client import put
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, reload
from tests.integration.console.outages import refuse_websockets
from tests.integration.console.routes import Route, console_url

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Browser, Page

    from tests.harness import Server
    from tests.integration.console.browser import Console


#: What a page says while the server is down.
LOST = dict.fromkeys(Route, "is unavailable") | {Route.DIRECT: "not responding"}


@pytest.fixture(scope="module", params=Route)
def route(request: pytest.FixtureRequest) -> Route:
    return request.param


@pytest.fixture(scope="module")
def one_tab(browser: Browser, server: Server, route: Route) -> Iterator[Console]:
    with console_url(route, server) as url, console(browser, url) as tab:
        yield tab


@pytest.fixture(autouse=True)
def empty_store(client: Client) -> None:
    """A test that runs by each route must not find the keys of its last run."""
    client.delete("/", prefix=True)


def see_changes(page: Page, client: Client, folder: str) -> None:
    """Write and delete beside the key `first`, which the page shows, and wait for the page."""
    page.get_by_role("treeitem", name="first", exact=True).wait_for()
    page.get_by_text("Version").wait_for()
    client.put(f"{folder}second", "new")
    page.locator(".row.changed", has_text="second").wait_for()
    client.put(f"{folder}first", "changed")
    page.get_by_text("changed", exact=True).wait_for()
    client.delete(f"{folder}second")
    page.get_by_role("treeitem", name="second", exact=True).wait_for(state="detached")


def test_writes_of_other_clients_appear_on_an_open_page(tab: Console, client: Client) -> None:
    client.put("/live/first", "1")
    see_changes(tab.open("#/key//live/first"), client, "/live/")


def test_the_watch_page_shows_every_change_after_it_has_said_that_it_waits(
    tab: Console, client: Client
) -> None:
    page = tab.open("#/watch//log/")
    page.get_by_text("Waiting for changes").wait_for()
    for key in ("/log/early", "/log/late"):
        client.put(key, "")
        page.get_by_role("link", name=key).wait_for()


@pytest.mark.parametrize("count", [4, pytest.param(8, marks=pytest.mark.long)])
def test_all_windows_get_live_updates_even_beyond_the_browsers_connection_limit(
    browser: Browser, server: Server, client: Client, count: int
) -> None:
    with console(browser, server.url) as tab:
        for number in range(count):
            if number:
                tab.new_window()
            tab.open("#/keys//windows/")
            client.put("/windows/key", f"value {number}")
            for page in tab.context.pages:
                page.get_by_role("cell", name=f"value {number}").wait_for()


def test_the_console_retries_dropped_script_and_api_requests(
    browser: Browser, server: Server, client: Client
) -> None:
    client.put("/dropped/first", "1")
    dropped = set()

    def drop(route: Any) -> None:
        """Abort the first request to each address but those that load the others."""
        url = route.request.url
        if url in dropped or url.endswith(("/ui/", "start.js")):
            route.continue_()
        else:
            dropped.add(url)
            route.abort("connectionreset")

    with console(browser, server.url) as tab:
        refuse_websockets(tab.context)
        tab.context.route("**", drop)
        see_changes(tab.open("#/key//dropped/first"), client, "/dropped/")
        assert (
            tab.page.locator("main").evaluate("main => getComputedStyle(main).overflow") == "auto"
        )
        assert {url.rsplit("/", 1)[1] for url in dropped} >= {"app.js", "tree.js", "range", "watch"}


@pytest.mark.long
def test_changes_made_while_the_browser_was_offline_appear_after_it_reconnects(
    tab: Console, client: Client
) -> None:
    client.put("/cut/first", "1")
    client.put("/cut/old", "1")
    page = tab.open("#/key//cut/first")
    page.get_by_role("treeitem", name="old", exact=True).wait_for()
    page.get_by_text("Version").wait_for()
    tab.context.set_offline(True)
    client.put("/cut/first", "meanwhile")
    client.put("/cut/added", "new")
    client.delete("/cut/old")
    page.get_by_text("not responding").wait_for()
    tab.context.set_offline(False)
    page.get_by_text("meanwhile", exact=True).wait_for()
    page.get_by_role("treeitem", name="added", exact=True).wait_for()
    page.get_by_role("treeitem", name="old", exact=True).wait_for(state="detached")
    page.get_by_text("not responding").wait_for(state="detached")
    client.put("/cut/third", "new")
    page.get_by_role("treeitem", name="third", exact=True).wait_for()


@pytest.mark.long
def test_a_folder_among_hundreds_of_siblings_still_gets_live_updates(
    tab: Console, client: Client
) -> None:
    for number in range(250):
        client.put(f"/wide/{number:03}/k", "x")
    page = tab.open("#/keys//wide/098/")
    page.get_by_role("treeitem", name="k", exact=True).wait_for()
    client.put("/wide/098/new", "x")
    page.get_by_role("treeitem", name="new", exact=True).wait_for()
    client.put("/wide/0985/k", "x")
    page.get_by_role("treeitem", name="0985/").wait_for()


@pytest.mark.long
def test_a_folder_vanishes_with_its_last_key_and_reappears_with_a_new_key(
    browser: Browser, server: Server, client: Client
) -> None:
    client.put("/back/folder/k", "x")
    client.put("/back/stays", "x")
    # A tab of its own: the more folders are open, the less often the page counts their keys.
    with console(browser, server.url) as tab:
        folder = tab.open("#/keys//back/").get_by_role("treeitem", name="folder/")
        folder.wait_for()
        client.delete("/back/folder/k")
        folder.wait_for(state="detached")
        client.put("/back/folder/k", "x")
        folder.wait_for()


@pytest.mark.long
def test_open_pages_resume_live_updates_after_a_server_restart(
    browser: Browser, route: Route
) -> None:
    with clustered(("n1",)) as cluster:
        cluster.start()
        (server,) = cluster
        with Client(server.endpoint) as client:
            client.put("/k/old", "x")
        with (
            console_url(route, server) as url,
            console(browser, url) as keys,
            console(browser, url) as watch,
        ):
            keys.open("#/keys//k/").get_by_role("treeitem", name="old", exact=True).wait_for()
            watch.open("#/watch//k/").get_by_text("Waiting for changes").wait_for()
            server.kill()
            for tab in (keys, watch):
                tab.page.locator("#lost", has_text=LOST[route]).wait_for()
            server.start()
            with Client(server.endpoint) as client:
                client.put("/k/new", "meanwhile")
            keys.page.get_by_role("treeitem", name="new", exact=True).wait_for()
            watch.page.locator("tbody tr", has_text="meanwhile").wait_for()


@pytest.mark.long
@pytest.mark.parametrize("order", [1, -1], ids=["ascending", "descending"])
@pytest.mark.parametrize("rest", ["", "/k"], ids=["keys", "folders"])
def test_an_open_folder_that_grows_shows_at_most_200_rows_until_more_are_requested(
    tab: Console, client: Client, order: int, rest: str
) -> None:
    folder = f"/grows{order}{len(rest)}/"
    client.put(f"{folder}a", "x")
    page = tab.open(f"#/keys/{folder}")
    reload(page)
    rows = page.locator("[role=treeitem][aria-level='2'][aria-label]")
    rows.wait_for()
    names = [f"b{n:03}" for n in range(450)]
    for start in range(0, 450, 50):
        some = names[::order][start : start + 50]
        client.txn().then(*[put(folder + name + rest, "x") for name in some]).commit()
    client.put(f"{folder}a0", "the last write")
    page.get_by_role("treeitem", name="a0", exact=True).wait_for()
    assert rows.count() <= 200
    more = page.get_by_text("More keys …")
    while more.count():
        shown = rows.count()
        more.click()
        rows.nth(shown).wait_for()
    listed = rows.locator(".name").all_inner_texts()
    assert listed == ["a", "a0", *(name + rest[:1] for name in names)]
