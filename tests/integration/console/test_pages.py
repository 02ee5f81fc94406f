"""The other pages of the console, and what holds for all of them."""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Any

import pytest

from pykvd.common.levels import HIGHEST
from pykvd.common.version import VERSION, build
from tests.integration.console.browser import CUT_OFF, console
from tests.integration.http.serving import get

if TYPE_CHECKING:
    from playwright.sync_api import Browser

    from pykvd import Client
    from tests.harness import Server
    from tests.integration.console.browser import Console

pytestmark = pytest.mark.long

ADDRESSES = [
    "#/keys",
    "#/keys//all/",
    "#/keys//all/?tab=deleted",
    "#/keys//all/?tab=changes&from=2",
    "#/keys//all/?rev=3",
    "#/keys//all/?value=true",
    "#/keys?find=json",
    "#/key//all/json",
    "#/key//all/json?tab=history",
    "#/watch//all/",
    "#/leases",
    "#/queues",
    "#/queues/mail",
    "#/cluster",
    "#/load",
    "#/access",
]


@pytest.fixture(scope="module", autouse=True)
def filled(client: Client) -> None:
    """Something to show on each page."""
    client.put("/all/json", '{"a": [1, true, null], "b": "text"}')
    client.put("/all/json", '{"a": [1, false, null], "b": "text"}')
    client.put("/all/gone", "x")
    client.delete("/all/gone")
    client.queue("mail").put("payload")


def settle(page: Any) -> None:
    page.locator("h1").first.wait_for()
    page.wait_for_load_state("load")
    page.locator("[aria-busy=true]").first.wait_for(state="detached")


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_no_page_has_serious_accessibility_violations(
    browser: Browser, server: Server, scheme: str
) -> None:
    axe = pytest.importorskip("axe_playwright_python.sync_playwright").Axe()
    # Axe is a script from elsewhere, which the page would not let in.
    with console(browser, server.url, color_scheme=scheme, bypass_csp=True) as tab:
        for address in ADDRESSES:
            page = tab.open(address)
            settle(page)
            found = axe.run(page).response["violations"]
            serious = [each for each in found if each["impact"] in {"serious", "critical"}]
            assert [(each["id"], each["nodes"][0]["html"]) for each in serious] == [], address


def test_no_console_page_is_cut_off_on_a_phone_sized_screen(
    browser: Browser, server: Server
) -> None:
    with console(browser, server.url, viewport={"width": 360, "height": 700}) as tab:
        for address in ADDRESSES:
            page = tab.open(address)
            settle(page)
            assert page.evaluate(CUT_OFF) == [], address
        page = tab.open("#/key//all/json?tab=history")
        page.locator(".diff").wait_for()
        assert page.evaluate(CUT_OFF) == []


def test_every_page_has_a_health_banner_with_the_doctors_findings(tab: Console) -> None:
    for address in ADDRESSES:
        banner = tab.open(address).locator("#verdict")
        banner.get_by_text("leader: default").wait_for(state="attached")
    banner.click()
    # Findings about the machine's load come and go, so the page gets a verdict that stays.
    verdict = get(tab.url.split("/")[2], "/doctor").json | {"headline": "a steady verdict"}
    tab.page.route("**/doctor", lambda route: route.fulfill(json=verdict))
    tab.page.evaluate("document.dispatchEvent(new Event('contact'))")
    banner.get_by_text("a steady verdict").wait_for(state="attached")
    shown = banner.locator("li strong").all_inner_texts()
    assert shown == [each["severity"] for each in verdict["findings"]]
    tab.page.unroute("**/doctor")
    tab.page.route("**/doctor", lambda route: route.abort())
    banner.get_by_text("Health unknown").wait_for()
    tab.page.unroute("**/doctor")


def test_the_watch_page_adds_a_table_row_for_each_event_under_its_prefix(
    tab: Console, client: Client
) -> None:
    page = tab.open("#/watch//watched/")
    page.get_by_text("Waiting for changes").wait_for()
    client.put("/watched/<b>", "first")
    client.put("/elsewhere", "x")
    client.delete("/watched/<b>")
    rows = page.locator("tbody tr")
    rows.filter(has_text="deleted").wait_for()
    assert rows.count() == 2
    assert "/watched/<b>" in rows.nth(1).inner_text()


def test_the_leases_page_names_a_locks_holder_and_its_waiters(tab: Console, client: Client) -> None:
    with client.lock("build/main"), client.lease(60) as lease:
        client.put(f"build/main/{lease.id:x}", "", lease=lease)
        page = tab.open("#/leases")
        card = page.get_by_role("region", name="build/main/")
        card.get_by_text("Held by").wait_for()
        card.get_by_text("1 other waits").wait_for()
        holder = f"{socket.gethostname()} pid {os.getpid()}"
        assert card.get_by_role("link").all_inner_texts() == [holder, "Unnamed client"]
        client.put("services/builder-2", "", lease=lease)
        card.get_by_role("link", name="Owner of services/builder-2").wait_for()


def test_the_cluster_page_shows_member_state_and_events_and_can_defragment(tab: Console) -> None:
    page = tab.open("#/cluster")
    member = page.get_by_role("region", name="default")
    member.get_by_text("leader").wait_for()
    assert {"Lag", "Free in file"} <= set(member.locator("dt").all_inner_texts())
    member.get_by_text(f"pykvd {VERSION}, {build()}").wait_for()
    member.locator(f"dt:text-is('Feature level') + dd:text-is('{HIGHEST}')").wait_for()
    page.get_by_role("listitem").filter(has_text="elected leader default (").wait_for()
    page.get_by_role("button", name="Defragment").click()
    page.get_by_role("dialog").get_by_role("button", name="Defragment").click()
    page.get_by_text("default is defragmented").wait_for()


def test_logged_in_users_see_only_the_keys_that_their_roles_permit(
    browser: Browser, server: Server
) -> None:
    from pykvd import Client

    with Client(server.endpoint) as client, console(browser, server.url) as tab:
        for name in ("root", "alice"):
            client.auth.add_user(name, "secret")
        client.auth.add_role("root")
        client.auth.add_role("app")
        client.auth.grant_role("root", "root")
        client.auth.grant_role("alice", "app")
        client.auth.grant_permission("app", "read", "/all/", prefix=True)
        client.auth.grant_permission("app", "read", "/one")
        client.auth.grant_permission("app", "read", "/all/json")
        for key in ("/all/leased", "/other/leased"):
            client.put(key, "", lease=client.lease(600))
        client.auth.enable()
        try:
            page = tab.open("#/key//all/json")
            dialog = page.get_by_role("dialog")
            dialog.get_by_label("Name").fill("alice")
            dialog.get_by_label("Password").fill("wrong")
            dialog.get_by_role("button", name="Log in").click()
            page.get_by_text("invalid user ID or password").wait_for()
            dialog.get_by_label("Password").fill("secret")
            dialog.get_by_role("button", name="Log in").click()
            page.get_by_text("Version").wait_for()
            page.get_by_role("treeitem", name="/all/").first.wait_for()
            assert page.get_by_role("button", name="Edit").count() == 0
            stored = page.evaluate("[localStorage.length, sessionStorage.length, document.cookie]")
            assert stored == [0, 0, ""]
            page = tab.open("#/key//other/k")
            page.get_by_text("The roles of alice do not allow this").wait_for()
            page = tab.open("#/keys")
            page.get_by_text("your roles let you read").wait_for()
            page.get_by_role("treeitem", name="/one", exact=True).wait_for()
            assert page.get_by_text("permission denied").count() == 0
            for text, found in (("leased", "/all/leased"), ("/a", "/all/json")):
                page.get_by_label("Search keys").fill(text)
                page.get_by_role("link", name=found, exact=True).first.wait_for()
                assert page.get_by_role("link", name="/other/leased").count() == 0
            page = tab.open("#/leases")
            page.get_by_role("link", name="/all/leased").wait_for()
            assert page.locator("tbody tr").count() == 1
            assert page.get_by_role("button", name="Revoke").count() == 0
            page = tab.open("#/watch/other")
            page.get_by_text("Your roles do not let you read these keys").wait_for()
            page = tab.open("#/watch")
            page.get_by_text("Waiting for changes").wait_for()
            with Client(server.endpoint, user="root", password="secret") as root:
                for key in ("/other/k", "/all/json", "/one"):
                    root.put(key, "{}")
            page.get_by_text("2 changes seen").wait_for()
            assert sorted(page.locator("tbody a").all_inner_texts()) == ["/all/json", "/one"]
            page = tab.open("#/access")
            page.get_by_label("Key").fill("/all/x")
            page.get_by_text("alice may read it (by app) and may not write it.").wait_for()
        finally:
            with Client(server.endpoint, user="root", password="secret") as root:
                root.auth.disable()
