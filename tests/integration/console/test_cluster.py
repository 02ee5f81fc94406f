"""The console on a cluster that loses a member."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from pykvd import Client
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, press
from tests.integration.console.editing import review_edit, save

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.long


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
