"""Lists say how much they show, reach the rest, and keep the focus through a refresh."""

import json

import pytest

from tests.integration.console.browser import focused, press

SELECTED = "getSelection().toString()"


def test_the_total_of_a_folder_follows_and_enter_opens_what_was_typed(tab, client):
    client.put_many({f"/users/user-{number:05}": "" for number in range(60)})
    page = tab.open("#/keys//users/")
    page.get_by_text("1\u201350 of 60").wait_for()
    client.put_many({f"/users/z{number}": "" for number in range(40)})
    page.get_by_text("1\u201350 of 100").wait_for()
    page.get_by_role("button", name="Delete 100 keys").wait_for()

    page.get_by_label("Search keys").fill("/users/user-0000")
    page.get_by_text("10 keys with this prefix").wait_for()
    page.keyboard.type("7\n")
    page.get_by_role("heading", name="/users/user-00007").wait_for()


def test_watch_says_what_it_has_dropped_and_continues_after_going_back(tab, client):
    page = tab.open("#/watch//burst/")
    page.get_by_text("Waiting for changes").wait_for()
    page.get_by_role("columnheader", name="Received", include_hidden=True).wait_for(
        state="attached"
    )
    client.put("/burst/first", "")
    page.get_by_text("1 change seen").wait_for()
    tab.open("#/access").get_by_role("heading", name="Users and roles").wait_for()
    client.put("/burst/compacted", "")
    client.compact(client.put("elsewhere", "").revision)
    page.go_back()
    page.get_by_role("link", name="/burst/first").wait_for()
    page.get_by_text("their history is compacted").wait_for()
    client.put_many({f"/burst/{number}": "" for number in range(350)})
    last = page.get_by_role("row").filter(has_text="Not shown: 51 earlier changes")
    assert "their history is compacted" in last.inner_text()
    assert page.locator("tbody tr").count() == 300


def test_a_paused_watch_counts_all_changes_and_its_tab_keeps_the_log(tab, client):
    page = tab.open("#/watch//paused/")
    page.get_by_text("Waiting for changes").wait_for()
    client.put("/paused/first", "")
    page.get_by_text("1 change seen").wait_for()
    press(page, "Pause")
    client.put_many({f"/paused/{number}": "" for number in range(350)})
    page.get_by_text("351 changes seen, 350 of them since the pause").wait_for()
    page.get_by_role("link", name="Access").click()
    page.get_by_role("heading", name="Users and roles").wait_for()
    page.get_by_role("link", name="Watch").click()
    page.get_by_text("351 changes seen").wait_for()
    assert page.locator("tbody tr").count() == 300


def test_all_results_of_a_search_add_no_key_to_the_tree(tab, client):
    client.put_many({f"/found/name{number}": "" for number in range(21)})
    page = tab.open("#/keys//found/")
    page.get_by_role("treeitem", name="name0").wait_for()
    page.get_by_label("Search keys").fill("/found/name")
    page.get_by_role("link", name="All 21").click()
    page.get_by_role("heading", name="/found/name", exact=True).wait_for()
    page.get_by_text("1\u201321 of 21").wait_for()
    assert "x00" not in page.locator(".tree").text_content()


def test_a_history_opens_the_linked_revision_and_says_what_is_compacted(tab, client):
    revisions = [client.put("/often", f"value {number}").revision for number in range(120)]
    client.compact(revisions[2])
    page = tab.open(f"#/key//often?tab=history&at={revisions[5]}")
    page.get_by_role("heading", name=f"Revision {revisions[5]}").wait_for()
    changes = page.get_by_role("listbox").get_by_role("option")
    changes.last.click()
    page.get_by_text("Earlier changes are compacted").wait_for()
    for version, value in ((121, b"value 2"), (122, b"value 119")):
        page.get_by_role("button", name="Restore this value").dblclick()
        page.get_by_text("50 changes, and there are older ones").wait_for()
        page.get_by_role("heading", name=f"Revision {revisions[0] + version - 1}").wait_for()
        assert (client.get("/often").version, client.get("/often").value) == (version, value)
        changes.nth(1).click()
    page.get_by_role("button", name="Older changes").evaluate("(b) => [b.click(), b.click()]")
    page.get_by_text("100 changes, and there are older ones").wait_for()
    assert len(set(changes.locator(".badge").all_inner_texts())) == changes.count() == 100

    tab.open(f"#/key//often?tab=history&at={revisions[0]}")
    page.get_by_text(f"Revision {revisions[0]} is compacted").wait_for()
    press(page, "Show the keys of another time")
    press(page, "1 day ago")
    page.get_by_text("choose a later time").wait_for()
    press(page, "Cancel")


@pytest.mark.long
def test_a_lock_behind_300_leases_is_shown_found_and_broken_by_name(tab, client):
    leases = [client.lease(600) for _ in range(300)]
    client.put("/service/needle", "", lease=leases[-1])
    holder = client.lease(600)
    key = f"deploy/{holder.id:x}"
    client.put(key, "builder-7", lease=holder)
    page = tab.open("#/leases")
    page.get_by_text("1\u2013100 of 301 leases").wait_for()
    press(page, "Next")
    page.get_by_text("101\u2013200 of 301 leases").wait_for()
    page.get_by_label("Find leases and locks").fill("needle")
    page.get_by_text("1 of 301 leases found").wait_for()
    page.get_by_role("link", name="/service/needle").wait_for()
    page.get_by_label("Find leases and locks").fill("")
    press(page.get_by_role("region", name="deploy/"), "Break")
    dialog = page.get_by_role("dialog")
    assert "builder-7 loses deploy." in dialog.inner_text()
    assert key in dialog.inner_text()
    client.put("/unseen", "", lease=holder)
    press(dialog, "Revoke")
    dialog.get_by_text(f"2 keys at once: /unseen, {key}").wait_for()
    press(dialog, "Revoke")
    page.get_by_text("The lease is revoked").wait_for()
    assert client.get(key) is None


def test_the_load_of_a_hosts_short_connections_is_added_up(tab):
    steady = [{"name": "10.0.0.1:1", "requests": 10, "time_us": 900, "members": ["n1"]}]
    short = [
        {"name": f"10.0.0.2:{port}", "requests": 1, "time_us": 90, "members": ["n1"]}
        for port in range(300)
    ]

    def sample(route):
        limit = route.request.post_data_json.get("limit", 20)
        route.fulfill(body=json.dumps({"rows": (steady + short)[:limit]}))

    tab.page.route("**/overview/top", sample, times=1)
    held = []
    tab.page.context.route("**/overview/top", lambda route: held.append(route))  # noqa: PLW0108
    table = tab.open("#/load").get_by_role("region", name="Busiest now")
    table.get_by_text("Total").wait_for()
    rows = [row.split("\t")[:2] for row in table.locator("tr").all_inner_texts()[1:]]
    assert rows == [["10.0.0.2", "150"], ["10.0.0.1", "5"], ["Total", "155"]]
    tab.open("#/access")
    tab.page.context.unroute("**/overview/top")


def test_a_refresh_keeps_the_focus_and_selected_text_beside_a_new_member(tab, client):
    page = tab.open("#/cluster")
    press(page, "Add a member")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Peer URL").fill("127.0.0.1:1")
    page.keyboard.press("Enter")
    dialog.get_by_text("Begin with http://").wait_for()
    # The learner is never started; a Unix address keeps the member from dialling any port.
    dialog.get_by_label("Peer URL").fill("unix://learner:1")
    page.keyboard.press("Enter")
    dialog.get_by_text("The member is added").wait_for()
    press(dialog, "Close")
    card = page.locator(".card", has_text="unix://learner:1")
    card.get_by_text("Not started yet").wait_for()
    assert "Down" not in card.inner_text()
    card.get_by_text("unix://learner:1", exact=True).select_text()
    card.get_by_role("button", name="Remove").focus()
    for _ in range(2):
        with page.expect_response("**/overview/log"):
            page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    assert (focused(page), page.evaluate(SELECTED)) == ("Remove …", "unix://learner:1")
