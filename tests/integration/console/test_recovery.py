"""Views recover from a restart, a compaction and a restore, and say when they are out of date."""

from __future__ import annotations

import time
from contextlib import ExitStack
from datetime import UTC, datetime
from itertools import count
from typing import TYPE_CHECKING

import pytest

from pykvd import Client
from tests.harness import PYKVD, running, wait_until
from tests.harness.freezing import frozen
from tests.integration.console.browser import CUT_OFF, console, log_in, press, reload
from tests.integration.console.outages import (
    copy_directory,
    in_background,
    out_of_sight,
    refuse_websockets,
    restore_directory,
    restore_snapshot,
)
from tests.integration.console.routes import Route, console_url, plain_nginx

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.sync_api import Browser, Locator, Page

    from tests.harness import Server
    from tests.integration.console.browser import Console

#: The address of each view, and the element in which it shows the name of the store's state.
LIVE_VIEWS = {
    "tree": ("#/keys//app/", ".tree"),
    "table": ("#/keys//app/", ".listing"),
    "value": ("#/key//app/key", ".pane"),
    "leases": ("#/leases", ".leases"),
    "queues": ("#/queues/mail", ".jobs"),
    "cluster": ("#/cluster", ".quotas"),
}
#: These do not follow changes, but must not go on showing a store that is gone.
OTHER_VIEWS = {
    "history": ("#/key//app/key?tab=history&find=/app/state", ".diff td.added"),
    "search": ("#/key//app/key?tab=history&find=/app/state", ".found"),
    "access": ("#/access", ".cards"),
}
WATCH = "#/watch//app/"
LOAD = "#/load"
NUMBERS = count()
#: The ten seconds between two checks, and the five for which a check may go unanswered.
MISSED_CHECK_MS = 15_000
#: Without the long timeout of reads, only a missed check can tell that the server is silent.
DISABLE_READ_TIMEOUTS = "() => { AbortSignal.timeout = () => new AbortController().signal; }"
HOLD_HEALTH_REPORTS = """() => {
  const send = fetch;
  fetch = (url, options) => (/doctor$/.test(url) ? new Promise(() => {}) : send(url, options));
}"""


def write_state(client: Client) -> str:
    """Replace what the views show by things with a new name, and return that name."""
    name = f"state-{next(NUMBERS):03}"
    client.delete("/app/state", prefix=True)
    client.put(f"/app/{name}", "", lease=client.lease(600))
    client.put("/app/key", name)
    client.queue("mail").clear()
    client.queue("mail").put(name)
    for quota in client.quotas.list():
        client.quotas.delete(quota.prefix)
    client.quotas.set(f"/{name}", max_keys=1)
    for role in client.auth.roles():
        client.auth.delete_role(role)
    client.auth.add_role(name)
    return name


def banner(page: Page, text: str) -> Locator:
    return page.locator("#verdict summary", has_text=text)


def open_healthy(tab: Console, address: str) -> Page:
    """Open an address with a health report that does not depend on the machine's load."""
    tab.page.route("**/doctor", lambda route: route.fulfill(json={"status": "ok", "summary": ""}))
    banner(tab.open(address), "Healthy").wait_for()
    return tab.page


class Tabs:
    """A tab for each view of one server."""

    def __init__(self, server: Server, pages: dict[str, Page]) -> None:
        self.server = server
        self.pages = pages
        self.watch = pages[WATCH]

    def write_state(self) -> str:
        with Client(self.server.endpoint) as client:
            return write_state(client)

    def expect(self, name: str, views: dict[str, tuple[str, str]]) -> None:
        """Wait until the views show this state and no other."""
        for address, selector in views.values():
            shown = self.pages[address].locator(selector)
            shown.get_by_text(name).first.wait_for()
            shown.get_by_text("state-").filter(has_not_text=name).first.wait_for(state="detached")

    def expect_to_follow(self) -> str:
        """Wait until no tab is out of date, and all live views show a new state."""
        for page in self.pages.values():
            banner(page, "Out of date").wait_for(state="detached")
        name = self.write_state()
        self.expect(name, LIVE_VIEWS)
        self.watch.get_by_role("cell", name=name, exact=True).wait_for()
        with Client(self.server.endpoint) as client:

            def shows_load() -> bool:
                client.get(f"/{name}/key")
                return self.pages[LOAD].locator(".usage", has_text=name).count() > 0

            wait_until(shows_load, "the page Load to show new requests", pause=0.1)
        return name

    def show_newer_state(self) -> None:
        """Let all views show a state that no backup has."""
        name = self.write_state()
        for address in {address for address, _ in OTHER_VIEWS.values()}:
            reload(self.pages[address])
        self.expect(name, LIVE_VIEWS | OTHER_VIEWS)
        self.watch.get_by_role("cell", name=name, exact=True).wait_for()

    def stop_server(self) -> None:
        """Stop the server, and wait until each tab says that it is out of date."""
        self.watch.get_by_role("button", name="Clear").click()
        self.server.stop()
        # The page Access would notice only with the next verdict, after up to ten seconds.
        with in_background(self.pages["#/access"]):
            pass
        for page in self.pages.values():
            banner(page, "Out of date").wait_for()
            assert banner(page, "Healthy").count() == 0


@pytest.fixture(
    scope="module",
    params=[
        Route.DIRECT,
        pytest.param(Route.PYKVCTL_UI, marks=pytest.mark.long),
        pytest.param(Route.NGINX, marks=pytest.mark.long),
    ],
)
def tabs(browser: Browser, request: pytest.FixtureRequest) -> Iterator[Tabs]:
    addresses = {WATCH, LOAD} | {address for address, _ in (LIVE_VIEWS | OTHER_VIEWS).values()}
    with running(PYKVD) as server, ExitStack() as stack:
        with Client(server.endpoint) as client:
            write_state(client)
        url = stack.enter_context(console_url(request.param, server))
        pages = {
            address: stack.enter_context(console(browser, url)).open(address)
            for address in addresses
        }
        pages[LOAD].get_by_label("By").select_option("PREFIX")
        pages[WATCH].get_by_text("Waiting for changes").wait_for()
        yield Tabs(server, pages)


@pytest.fixture
def own_server() -> Iterator[Server]:
    with running(PYKVD, ["--bcrypt-cost=4"]) as server:
        yield server


def test_the_health_banner_says_out_of_date_while_the_watch_request_fails(browser, server, client):
    client.put("/blocked/key", "first")
    with console(browser, server.url) as tab:
        refuse_websockets(tab.context)
        page = open_healthy(tab, "#/keys//blocked/")
        page.get_by_role("cell", name="first").wait_for()
        page.route("**/v3/watch", lambda route: route.fulfill(status=502, body="Bad Gateway"))
        with in_background(page):
            client.put("/blocked/key", "second")
        page.get_by_role("cell", name="second").wait_for()
        banner(page, "Out of date").wait_for()
        assert banner(page, "Healthy").count() == 0
        page.unroute("**/v3/watch")
        banner(page, "Healthy").wait_for()


@pytest.mark.parametrize("address", ["#/keys//held/", "#/watch//held/"], ids=["keys", "watch"])
def test_the_banner_says_out_of_date_behind_a_proxy_that_holds_the_watch_back(
    browser, server, client, address
):
    client.put("/held/key", "first")
    with (
        plain_nginx(server, "proxy_ignore_headers X-Accel-Buffering;") as url,
        console(browser, url) as tab,
    ):
        page = open_healthy(tab, "#/access")
        tab.open(address)
        banner(page, "Out of date").wait_for()
        tab.open("#/access")
        banner(page, "Healthy").wait_for()


def test_a_frozen_server_makes_the_page_out_of_date_until_it_responds(browser, server, client):
    client.put("/frozen/key", "first")
    with console(browser, server.url) as tab:
        tab.page.clock.install()
        page = open_healthy(tab, "#/key//frozen/key")
        page.locator("pre.value", has_text="first").wait_for()
        page.evaluate(DISABLE_READ_TIMEOUTS)
        with frozen(server.pid):
            page.clock.run_for(MISSED_CHECK_MS)
            banner(page, "Out of date").wait_for()
            page.locator("#lost", has_text="not responding").wait_for()
        client.put("/frozen/key", "second")
        page.locator("pre.value", has_text="second").wait_for()
        banner(page, "Healthy").wait_for()


def test_an_overdue_health_report_changes_the_banner_to_health_unknown(browser, server):
    with console(browser, server.url) as tab:
        tab.page.clock.install()
        page = open_healthy(tab, "#/access")
        page.evaluate(HOLD_HEALTH_REPORTS)
        page.clock.run_for(MISSED_CHECK_MS)
        banner(page, "Health unknown").wait_for()


@pytest.mark.long
def test_a_window_starved_by_the_browsers_connection_limit_shows_an_out_of_date_banner(
    browser, server, client
):
    client.put("/crowded/key", "first")
    with console(browser, server.url) as tab:
        refuse_websockets(tab.context)
        for number in range(3):
            if number:
                tab.new_window()
            tab.open("#/keys//crowded/").get_by_role("cell", name="first").wait_for()
        first, *others = tab.context.pages
        banner(first, "Out of date").wait_for()
        client.put("/crowded/key", "second")
        for page in others:
            page.close()
        first.get_by_role("cell", name="second").wait_for()
        banner(first, "Out of date").wait_for(state="detached")


def open_past(tab: Console, client: Client) -> list[Page]:
    """Write a key, and show its table and its value as of that revision."""
    revision = client.put("/app/key", "replaced").revision
    tab.open(f"#/keys//app/?rev={revision}")
    tab.new_window()
    tab.open(f"#/key//app/key?rev={revision}")
    expect_in_panes(tab.context.pages, "replaced")
    return tab.context.pages


def expect_in_panes(pages: list[Page], text: str) -> None:
    for page in pages:
        page.locator(".pane").get_by_text(text).wait_for()


def test_a_page_of_a_revision_lost_in_a_restore_reloads_once_that_revision_exists_again(
    browser, own_server
):
    copy_directory(own_server)
    with console(browser, own_server.url) as tab:
        with Client(own_server.endpoint) as client:
            pages = open_past(tab, client)
        own_server.stop()
        restore_directory(own_server)
        own_server.start()
        expect_in_panes(pages, "future revision")
        with Client(own_server.endpoint) as client:
            client.put("/app/key", "restored")
        expect_in_panes(pages, "restored")
        for page in pages:
            page.get_by_role("treeitem", name="app/").wait_for()
            banner(page, "Out of date").wait_for(state="detached")


@pytest.mark.long
def test_hidden_tabs_showing_a_past_revision_display_the_restored_data_when_shown_again(
    browser, own_server
):
    copy_directory(own_server)
    with console(browser, own_server.url) as tab:
        with Client(own_server.endpoint) as client:
            pages = open_past(tab, client)
        with in_background(*pages):
            own_server.stop()
            restore_directory(own_server)
            own_server.start()
            with Client(own_server.endpoint) as client:
                client.put("/app/key", "restored")
        expect_in_panes(pages, "restored")


def require_login(client: Client) -> None:
    client.auth.add_user("root", "pw")
    client.auth.add_role("root")
    client.auth.grant_role("root", "root")
    client.auth.enable()


def test_the_login_dialog_closes_when_the_store_needs_no_login_any_more(browser, own_server):
    with (
        Client(own_server.endpoint, user="root", password="pw") as root,
        console(browser, own_server.url) as tab,
    ):
        root.put("/app/key", "readable")
        require_login(root)
        page = tab.open("#/key//app/key")
        dialog = page.get_by_role("dialog", name="Log in")
        dialog.wait_for()
        root.auth.disable()
        with in_background(page):
            pass
        dialog.wait_for(state="detached")
        page.locator("pre.value", has_text="readable").wait_for()


@pytest.mark.long
def test_four_logged_in_windows_all_get_live_updates_of_a_folder(browser, own_server):
    with (
        Client(own_server.endpoint, user="root", password="pw") as root,
        console(browser, own_server.url) as tab,
    ):
        require_login(root)
        for number in range(4):
            if number:
                tab.new_window()
            log_in(tab.open("#/keys//app/"))
            root.put("/app/key", f"value {number}")
            expect_in_panes(tab.context.pages, f"value {number}")


def test_a_refusal_that_arrives_after_the_login_asks_for_no_second_one(browser, own_server):
    with Client(own_server.endpoint) as client:
        require_login(client)
    with console(browser, own_server.url) as tab:
        held = []
        tab.page.route("**/auth/user/list", lambda route: held.append(route), times=1)  # noqa: PLW0108
        page = tab.open("#/keys")
        page.evaluate("""async () => {
            const { call } = await import(new URL("api.js", document.querySelector("script").src));
            call("auth/user/list").then((reply) => (window.users = reply.users));
        }""")
        log_in(page)
        held[0].continue_()
        page.wait_for_function("() => window.users || document.querySelector('dialog')")
        assert page.evaluate("window.users") == ["root"]


@pytest.mark.long
@pytest.mark.parametrize("backup_has_auth", [True, False])
def test_a_logged_in_page_resumes_live_updates_after_a_snapshot_restore(
    browser, own_server, backup_has_auth
):
    with Client(own_server.endpoint, user="root", password="pw") as root:
        root.put("/app/key", "saved")
        root.maintenance.save_snapshot(own_server.home / "backup.db")
        require_login(root)
        if backup_has_auth:
            root.maintenance.save_snapshot(own_server.home / "backup.db")
        root.put("/app/key", "damaged")
    with console(browser, own_server.url) as tab:
        page = tab.open("#/key//app/key")
        log_in(page)
        page.get_by_text("damaged").wait_for()
        page.get_by_role("button", name="Edit").click()
        page.get_by_role("textbox", name="Value").fill("my text")
        own_server.stop()
        restore_snapshot(own_server, "--bump-revision=1000", "--mark-compacted")
        own_server.start()
        if backup_has_auth:
            page.get_by_role("dialog", name="Log in").wait_for()
            assert "damaged" not in page.locator("body").inner_text()
            log_in(page)
        page.locator("pre.value", has_text="saved").wait_for()
        page.get_by_role("button", name="Review").click()
        page.get_by_role("button", name="Save").click()
        page.get_by_text("The store was restored").wait_for()
        page.get_by_role("button", name="Save").click()
        page.locator("pre.value", has_text="my text").wait_for()
        banner(page, "Out of date").wait_for(state="detached")


def test_dialogs_opened_before_a_restore_do_not_silently_overwrite_restored_keys(
    browser, own_server
):
    """The restored key has the cluster ID and the revision that the dialogs saw."""
    copy_directory(own_server)
    with Client(own_server.endpoint) as client:
        revision = client.put("/app/key", "shown").revision
    with ExitStack() as stack:
        editor, deletion, rename, folder = (
            stack.enter_context(console(browser, own_server.url)).open(address)
            for address in [*["#/key//app/key"] * 3, "#/keys//app/"]
        )
        editor.get_by_role("button", name="Edit").click()
        editor.get_by_role("textbox", name="Value").fill("my text")
        editor.get_by_role("button", name="Review").click()
        deletion.get_by_role("button", name="Delete …").click()
        rename.get_by_role("button", name="Rename …").click()
        rename.get_by_label("New name").fill("/app/renamed")
        rename.get_by_role("button", name="Review").click()
        rename.get_by_role("button", name="Rename 1 key").wait_for()
        folder.get_by_role("button", name="Delete 1 key").click()
        folder.get_by_text("This deletes 1 key").wait_for()

        own_server.stop()
        folder.get_by_text("not responding").wait_for()
        restore_directory(own_server)
        with out_of_sight(own_server) as client:
            assert client.put("/app/key", "restored").revision == revision
        own_server.start()

        for page, action, refusal in (
            (editor, "Save", "The store was restored"),
            (deletion, "Delete 1 key", "nothing was written"),
            (rename, "Rename 1 key", "Nothing was written"),
            (folder, "Delete 1 key", "nothing was deleted"),
        ):
            page.get_by_role("dialog").get_by_role("button", name=action).click()
            page.get_by_role("dialog").get_by_text(refusal).wait_for()
        with Client(own_server.endpoint) as client:
            assert client.get("/app/key").mod_revision == revision
            editor.locator(".diff td.removed", has_text="restored").wait_for()
            editor.get_by_role("button", name="Save").click()
            editor.get_by_text("is saved").wait_for()
            assert client.get("/app/key").value == b"my text"


@pytest.mark.parametrize("is_exact", [False, True], ids=["raised", "exact"])
def test_watch_shows_all_changes_after_a_restore_or_marks_the_gap(browser, own_server, is_exact):
    with console(browser, own_server.url) as tab:
        with Client(own_server.endpoint) as client:
            client.maintenance.save_snapshot(own_server.home / "backup.db")
            page = tab.open(WATCH)
            page.get_by_text("Waiting for changes").wait_for()
            client.put("/app/lost", "")
            page.get_by_text("1 change seen").wait_for()
        own_server.stop()
        restore_snapshot(own_server, *["--bump-revision=0"] * is_exact)
        with out_of_sight(own_server) as client:
            revisions = [client.put(f"/app/{number}", "").revision for number in range(20)]
        own_server.start()
        gap = page.locator("tr.gap", has_text="The store was restored").inner_text()
        if is_exact:
            assert f"changes up to revision {revisions[-1]} are not shown" in gap
        else:
            page.get_by_text("21 changes seen").wait_for()
            shown = page.locator("td[data-label=Revision]").all_inner_texts()
            assert shown[:20] == [str(each) for each in reversed(revisions)]


def test_a_watch_that_begins_while_the_server_is_down_marks_what_it_has_missed(browser, own_server):
    with console(browser, own_server.url) as tab:
        page = tab.open("#/watch//other/")
        page.get_by_text("Waiting for changes").wait_for()
        assert page.locator("tr.gap").count() == 0
        own_server.stop()
        tab.open(WATCH).locator("#lost", has_text="not responding").wait_for()
        with out_of_sight(own_server) as client:
            missed = client.put("/app/missed", "").revision
        own_server.start()
        page.locator("tr.gap", has_text=f"up to revision {missed} are not shown").wait_for()


def test_a_keys_history_shows_a_restore_and_the_deleted_keys_lack_its_marker(browser, own_server):
    with Client(own_server.endpoint) as client:
        client.put_many({"key": "saved", "gone": ""})
        saved = client.delete("gone").revision
        client.maintenance.save_snapshot(own_server.home / "backup.db")
    own_server.stop()
    restore_snapshot(own_server)
    own_server.start()
    with console(browser, own_server.url) as tab:
        page = tab.open("#/key/key?tab=history")
        page.get_by_text(f"The store was recovered from revision {saved} as").wait_for()
        page.locator(".diff td.added:not(.number)", has_text="saved").wait_for()
        page = tab.open("#/keys/?tab=deleted")
        page.locator(".choices li", has_text="gone").wait_for()
        assert page.locator(".choices li").count() == 1


def next_whole_second() -> str:
    """Wait for a whole second to pass; returns its start as the field Time takes it, in UTC."""
    # A member dates revisions to the second, so stay that far from the last write.
    second = int(time.time()) + 2
    wait_until(lambda: time.time() > second + 1, "a second to pass")
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S").removesuffix(":00")


def test_a_time_between_a_backup_and_the_first_start_shows_the_restored_keys(browser, own_server):
    with Client(own_server.endpoint) as client:
        client.put("/app/key", "saved")
        client.maintenance.save_snapshot(own_server.home / "backup.db")
        client.put("/app/key", "lost")
    moments = [next_whole_second()]
    own_server.stop()
    restore_snapshot(own_server)
    moments.append(next_whole_second())
    own_server.start()
    with Client(own_server.endpoint) as client:
        client.put("/app/key", "newer")
    with console(browser, own_server.url, timezone_id="UTC") as tab:
        for moment in moments:
            page = tab.open("#/keys//app/")
            page.get_by_role("cell", name="newer").wait_for()
            dialog = page.get_by_role("dialog")
            press(page, "Show the keys of another time")
            dialog.get_by_label("Time").fill(moment)
            press(dialog, "Show")
            page.get_by_role("cell", name="saved").wait_for()
            press(page, "Compare with now")
            page.get_by_text("changed: /app/key").click()
            page.locator(".diff td.removed:not(.number)", has_text="saved").wait_for()


def test_a_lost_revision_is_called_lost_and_long_revisions_fit_a_phone(browser, own_server):
    with Client(own_server.endpoint) as client:
        client.put_many({"/app/key": "saved", "/app/gone": ""})
        client.maintenance.save_snapshot(own_server.home / "backup.db")
        lost = client.put("/app/key", "lost").revision
    own_server.stop()
    restore_snapshot(own_server, f"--bump-revision={4 * 10**12}")
    own_server.start()
    with Client(own_server.endpoint) as client:
        client.put("/app/key", "new")
        revision = client.delete("/app/gone").revision
    with console(browser, own_server.url, viewport={"width": 360, "height": 700}) as tab:
        for address in ("key//app/key?rev", "keys//app/?rev", "key//app/key?tab=history&at"):
            page = tab.open(f"#/{address}={lost}")
            page.locator(".pane").get_by_text(f"Revision {lost} was lost when the store").wait_for()
        for address, shown in (
            ("key//app/key?tab=history", f"Revision {revision - 1}"),
            ("keys//app/?tab=deleted", f"revision {revision}"),
            (f"keys//app/?tab=changes&from={revision - 2}", "removed: /app/gone"),
            (f"key//app/key?rev={revision}", "new"),
        ):
            page = tab.open(f"#/{address}")
            page.locator(".pane").get_by_text(shown).first.wait_for(state="attached")
            assert page.evaluate(CUT_OFF) == [], address
        page.set_viewport_size({"width": 1280, "height": 800})
        row = tab.open("#/key//app/gone?tab=history").get_by_role("option").first
        row.locator("time").evaluate("(time) => (time.textContent = '59 minutes ago')")
        assert row.bounding_box()["height"] < 2 * row.locator("time").bounding_box()["height"]


# The tabs of `tabs` stay open until the module ends, and would slow down any test behind these.


@pytest.mark.long
def test_open_pages_show_all_changes_missed_during_a_server_restart(tabs):
    tabs.show_newer_state()
    tabs.stop_server()
    with out_of_sight(tabs.server) as client:
        missed = write_state(client)
    tabs.server.start()
    tabs.expect(missed, LIVE_VIEWS | OTHER_VIEWS)
    tabs.watch.get_by_role("cell", name=missed, exact=True).wait_for()
    tabs.expect_to_follow()
    assert tabs.watch.locator("tr.gap").count() == 0


@pytest.mark.long
def test_open_pages_resume_live_updates_after_a_restart_compacted_their_revision(tabs):
    tabs.stop_server()
    with out_of_sight(tabs.server) as client:
        missed = write_state(client)
        client.compact(client.put("other", "").revision)
    tabs.server.start()
    tabs.expect(missed, LIVE_VIEWS | OTHER_VIEWS)
    tabs.watch.get_by_text("their history is compacted").wait_for()
    tabs.expect_to_follow()


def test_hidden_tabs_resume_live_updates_after_their_revision_was_compacted(tabs):
    with in_background(*tabs.pages.values()), Client(tabs.server.endpoint) as client:
        missed = write_state(client)
        client.compact(client.put("other", "").revision)
    tabs.expect(missed, LIVE_VIEWS)
    tabs.expect_to_follow()


@pytest.mark.in_ci("direct-same_id-higher")
@pytest.mark.parametrize("revision", ["higher", "lower"])
@pytest.mark.parametrize("cluster", ["same_id", "other_id"])
def test_open_pages_show_the_restored_data_and_resume_live_updates_after_a_restore(
    tabs, cluster, revision
):
    saved = tabs.write_state()
    if cluster == "same_id":
        copy_directory(tabs.server)
    else:
        with Client(tabs.server.endpoint) as client:
            client.maintenance.save_snapshot(tabs.server.home / "backup.db")
    tabs.show_newer_state()
    tabs.stop_server()
    if cluster == "same_id":
        restore_directory(tabs.server)
    else:
        restore_snapshot(tabs.server, "--bump-revision=0")
    if revision == "higher":
        with out_of_sight(tabs.server) as client:
            for _ in range(10):
                client.put("other", "")
    tabs.server.start()
    tabs.expect(saved, LIVE_VIEWS | OTHER_VIEWS)
    tabs.watch.get_by_text("The store was restored").wait_for()
    tabs.expect_to_follow()
