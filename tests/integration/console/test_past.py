"""The past in the console: histories, deleted keys, and trees as of a revision."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.integration.console.browser import press

if TYPE_CHECKING:
    from pykvd import Client
    from tests.integration.console.browser import Console

pytestmark = pytest.mark.long


def test_an_old_value_can_be_restored_from_a_keys_history(tab: Console, client: Client) -> None:
    for value in ("one", "two", "three"):
        client.put("/past/k", value)
    page = tab.open("#/key//past/k?tab=history")
    changes = page.get_by_role("listbox", name="Changes").get_by_role("option")
    changes.nth(2).click()
    page.locator(".diff td.added:not(.number)", has_text="one").wait_for()
    page.get_by_role("button", name="Restore this value").click()
    page.get_by_text("again").wait_for()
    assert client.get("/past/k").value == b"one"


def test_selected_deleted_keys_are_restored_together(tab: Console, client: Client) -> None:
    for name in ("a", "b", "c"):
        client.put(f"/lost/{name}", f"value of {name}")
    client.delete("/lost/", prefix=True)
    page = tab.open("#/keys//lost/?tab=deleted")
    page.get_by_role("checkbox", name="/lost/b").wait_for()
    page.get_by_label("All shown").check()
    page.get_by_role("checkbox", name="/lost/c").uncheck()
    page.get_by_role("button", name="Restore 2 keys").click()
    page.get_by_text("2 keys restored").wait_for()
    assert client.get("/lost/a").value == b"value of a"
    assert client.get("/lost/c") is None


def test_the_tree_of_a_past_revision_can_be_shown_and_compared_with_now(
    tab: Console, client: Client
) -> None:
    client.put("/then/old", "x")
    revision = client.put("/then/kept", "before").revision
    client.delete("/then/old")
    client.put("/then/kept", "after")
    client.put("/then/new", "x")
    page = tab.open(f"#/keys//then/?rev={revision}")
    page.get_by_role("treeitem", name="old", exact=True).wait_for()
    assert page.get_by_role("treeitem", name="new", exact=True).count() == 0
    page.get_by_role("treeitem", name="kept", exact=True).click()
    page.get_by_text("before", exact=True).wait_for()
    assert page.get_by_role("button", name="Edit").count() == 0
    page = tab.open(f"#/keys//then/?rev={revision}")
    page.get_by_role("button", name="Compare with now").click()
    page.get_by_text("removed: /then/old").wait_for()
    page.get_by_text("added: /then/new").wait_for()
    page.get_by_text("changed: /then/kept").click()
    page.locator(".diff td.added:not(.number)", has_text="after").wait_for()


def test_comparing_two_revisions_shows_the_diff_of_a_changed_key(
    tab: Console, client: Client
) -> None:
    first = client.put("/moments/k", "one").revision
    second = client.put("/moments/k", "two").revision
    client.put("/moments/k", "three")
    page = tab.open(f"#/keys//moments/?rev={second}")
    page.get_by_role("button", name="Compare with another time").click()
    page.get_by_label("or revision").fill(str(first))
    page.get_by_role("button", name="Show", exact=True).click()
    page.get_by_text("changed: /moments/k").click()
    for side, value in (("removed", "one"), ("added", "two")):
        page.locator(f".diff td.{side}:not(.number)", has_text=value).wait_for()


def test_comparing_revisions_lists_a_large_deleted_folder_1000_keys_at_a_time(
    tab: Console, client: Client
) -> None:
    client.put_many({f"/emptied/{number:04}": "" for number in range(1500)})
    deleted = client.delete("/emptied/", "/emptied/1499").revision
    page = tab.open(f"#/keys//emptied/?rev={deleted}")
    page.get_by_role("button", name="Compare with another time").click()
    page.get_by_label("or revision").fill(str(deleted - 1))
    page.get_by_role("button", name="Show", exact=True).click()
    page.get_by_text("removed: /emptied/0999").wait_for()
    assert page.locator(".differences li").count() == 1000
    page.get_by_role("button", name="Continue comparing").click()
    page.get_by_text("removed: /emptied/1498").wait_for()
    assert page.locator(".differences li").count() == 1499


def test_a_deleted_key_gets_its_lease_back_from_its_history(tab: Console, client: Client) -> None:
    lease = client.lease(600)
    client.put("/leased", "x", lease=lease)
    client.delete("/leased")
    page = tab.open("#/key//leased?tab=history")
    page.get_by_role("option").nth(1).click()
    press(page, "Restore this value")
    page.get_by_text("has the value of revision").wait_for()
    assert client.get("/leased").lease == lease.id


def test_a_chosen_change_does_not_follow_to_the_next_key(tab: Console, client: Client) -> None:
    first = client.put("/chosen/a", "1").revision
    other = client.put("/chosen/b", "2").revision
    page = tab.open(f"#/key//chosen/a?tab=history&at={first}")
    page.get_by_role("heading", name=f"Revision {first}").wait_for()
    page.get_by_role("treeitem", name="b", exact=True).click()
    page.get_by_role("heading", name=f"Revision {other}").wait_for()


def test_a_comparison_without_a_start_shows_the_keys(tab: Console, client: Client) -> None:
    client.put("/startless/a", "listed")
    page = tab.open("#/keys//startless/?tab=changes")
    page.get_by_role("cell", name="listed").wait_for()
    assert page.locator(".tabs [aria-current]").inner_text() == "Keys"
