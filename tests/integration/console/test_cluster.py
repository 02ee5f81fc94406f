"""The console on a cluster that loses a member."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from pykvd import Client
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console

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
