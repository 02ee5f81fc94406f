"""The console on a cluster that loses a member."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from pykvd import Client
from tests.harness import wait_until
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.console.browser import console, log_in, press
from tests.integration.console.editing import review_edit, save

if TYPE_CHECKING:
    from playwright.sync_api import Browser


@pytest.mark.long
def test_the_cluster_page_shows_a_killed_member_and_can_transfer_leadership(
    browser: Browser,
) -> None:
    with clustered(("n1", "<b>n2", "n3")) as cluster:
        cluster.start()
        here, lost, _ = cluster
        with console(browser, here.url) as tab:
            page = tab.open("#/cluster")
            card = page.get_by_role("region", name=lost.name, exact=True)
            card.get_by_text("0 entries", exact=True).wait_for()
            shown = page.get_by_role("region", name=re.compile(r"n\d$")).all_inner_texts()
            assert [re.findall(r"n\d", text)[0] for text in shown] == ["n2", "n1", "n3"]  # by name
            lost.kill()
            card.get_by_text("Down: not responding").wait_for()
            banner = page.locator("#verdict")
            banner.get_by_role("status").filter(has_text="<b>n2 is down").click()
            banner.locator("code", has_text="pykvctl member remove").wait_for()
            page.get_by_role("listitem").filter(has_text="<b>n2 is not responding").wait_for()
            lost.start()
            card.get_by_text("0 entries", exact=True).wait_for()
            banner.get_by_text("3/3 members up").wait_for()
            for member in cluster:
                said = f"{member.name} elected leader {cluster.leader().name} ("
                page.get_by_role("listitem").filter(has_text=said).first.wait_for()
            for _ in range(2):  # once at least the page comes from a member that does not lead
                target = next(member for member in cluster if member is not cluster.leader())
                card = page.get_by_role("region", name=target.name, exact=True)
                card.get_by_role("button", name="Make leader").click()
                page.get_by_role("button", name="Transfer leadership").click()
                page.get_by_text(f"{target.name} is now the leader").wait_for()
                card.get_by_text("leader", exact=True).wait_for()
                assert cluster.leader() is target


@pytest.mark.long
def test_without_a_quorum_the_keys_page_says_why_it_shows_no_keys(browser: Browser) -> None:
    with clustered(("n1", "n2")) as cluster:
        cluster.start()
        here, lost = cluster
        with Client(here.endpoint) as client:
            client.put("kept", "x")
        lost.kill()
        with console(browser, here.url) as tab:
            page = tab.open("#/keys")
            page.locator("#lost", has_text="quorum").wait_for()
            page.locator(".side").get_by_text("--consistency=s").wait_for()
            page.locator(".pane").get_by_text("Reading …").wait_for()
            lost.start()
            page.get_by_role("treeitem", name="kept").wait_for()
            page.get_by_role("cell", name="kept").wait_for()
            assert page.locator(".waiting").count() == 0


@pytest.mark.long
def test_watch_and_an_open_editor_go_on_through_a_change_of_leader(browser: Browser) -> None:
    with clustered() as cluster:
        cluster.start()
        here = cluster.followers()[0]
        with Client(here.endpoint) as client, console(browser, here.url) as tab:
            watch = tab.open("#/watch//moved/")
            watch.get_by_text("Waiting for changes").wait_for()
            client.put("/moved/key", "before")
            tab.new_window()
            dialog = review_edit(tab, "/moved/key", "edited")
            cluster.leader().kill()
            cluster.leader()
            client.put("/moved/other", "after")
            save(dialog)
            watch.get_by_role("cell", name="edited").wait_for()
            assert watch.locator("tbody .content").all_inner_texts() == [
                "edited",
                "after",
                "before",
            ]


@pytest.mark.long
def test_a_learner_a_refused_member_and_a_login_without_a_quorum_name_the_next_step(
    browser: Browser,
) -> None:
    with clustered() as cluster:
        cluster.start()
        here = cluster.leader()
        first, second = cluster.followers()
        with Client(here.endpoint) as client, console(browser, here.url) as tab:
            learner = cluster.newcomer("n4")
            client.cluster.add([learner.peer_url], learner=True)
            learner.spawn()
            wait_until(lambda: getattr(learner.status(), "isLearner", False), "the learner")
            with console(browser, learner.url) as other:
                other.open().get_by_text("Open the console of a voting member").first.wait_for()

            first.kill()
            page = tab.open("#/cluster")
            dialog = page.get_by_role("dialog")
            press(page.get_by_role("region", name=second.name), "Remove")
            press(dialog, "Remove")
            dialog.get_by_text("Too few members would be working").wait_for()
            assert "may have been made" not in dialog.inner_text()
            press(dialog, "Cancel")

            client.auth.add_user("root", "pw")
            client.auth.add_role("root")
            client.auth.grant_role("root", "root")
            client.auth.enable()
            dialog.get_by_label("Name").fill("root")
            dialog.get_by_label("Password").fill("pw")
            second.kill()
            press(dialog, "Log in")
            dialog.get_by_text("Start the members that are down").wait_for()


def test_watch_shows_each_change_once_while_the_leadership_moves_to_and_fro(browser):
    with clustered() as cluster:
        cluster.start()
        here = cluster.leader()
        with Client(here.endpoint) as client, console(browser, here.url) as tab:
            page = tab.open("#/watch//moved/")
            page.get_by_text("Waiting for changes").wait_for()
            revisions = [client.put("/moved/key", "").revision]
            for _ in range(2):
                cluster.leader().kill()
                cluster.heal()
                revisions += [client.put("/moved/key", "").revision for _ in range(10)]
            page.get_by_text("21 changes seen").wait_for()
            shown = page.locator("tbody td:last-child").all_inner_texts()
            assert shown == [str(each) for each in reversed(revisions)]


def test_with_auth_and_without_a_quorum_the_cards_say_who_is_down(browser):
    with clustered(flags=[*QUICK, "--bcrypt-cost=4"]) as cluster:
        cluster.start()
        here, *others = cluster
        with Client(here.endpoint) as client, console(browser, here.url) as tab:
            client.auth.add_user("root", "pw")
            client.auth.grant_role("root", "root")
            client.auth.enable()
            page = tab.open("#/access")
            log_in(page)
            page.get_by_role("button", name="Add a user").wait_for()
            for member in others:
                member.kill()
            tab.open("#/cluster")
            for member in others:
                page.get_by_role("region", name=member.name).get_by_text("Down").wait_for()
            page.locator("#verdict").get_by_text("no leader").first.wait_for(state="attached")

            # Calls that need a quorum would fail, and the banner would warn of those.
            asked = set()
            page.on("request", lambda request: asked.add(request.url.partition("/v3/")[2]))
            for _ in range(2):
                with page.expect_response("**/overview/log"):
                    pass
            assert not [path for path in asked if path.startswith(("auth", "quota", "maintenance"))]


def test_the_page_of_a_removed_member_says_so_and_links_to_the_consoles_of_the_others(browser):
    with clustered() as cluster:
        cluster["n3"].flags += ("--enable-ui=false",)
        cluster.start()
        with console(browser, cluster["n1"].url) as tab:
            page = tab.open("#/cluster")
            page.get_by_role("region", name="n3").get_by_text("Lag").wait_for()
            page.get_by_role("region", name="n2").get_by_role("link").wait_for()
            assert page.get_by_role("link", name="Open its console").count() == 1
            press(page.get_by_role("region", name="n1"), "Remove")
            dialog = page.get_by_role("dialog")

            def is_accepted():
                press(dialog, "Remove n1")
                dialog.get_by_text("Waiting for the server").wait_for(state="detached")
                return not dialog.count()

            wait_until(is_accepted, "the cluster to allow the removal", pause=1)
            box = page.locator(".alarm", has_text="This member was removed")
            box.get_by_text(f"pykvctl ui --endpoints {cluster['n3'].url}").wait_for()
            cluster["n1"].wait_exit()
            assert "Down" not in page.locator("main").inner_text()
            box.get_by_role("link").click()
            page.get_by_role("region", name="n2").get_by_text("serves this page").wait_for()
