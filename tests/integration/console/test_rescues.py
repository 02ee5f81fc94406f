"""The console can restore a deleted folder, undo its own actions, and free a full cluster."""

import re
from contextlib import suppress

import pytest

from pykvd import Client
from pykvd.client.errors import NoSpace
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.console.browser import console, press
from tests.integration.console.editing import below, export_of, finish, review
from tests.integration.pykvctl.runner import run_cli


def test_one_deletion_comes_back_whole_and_without_what_was_deleted_before(tab, client):
    wanted = {f"/lost/{number:03}": "x" for number in range(550)}
    wanted |= {f"/lost/big{number}": "y" * 100_000 for number in range(25)}
    client.put_many(wanted | {"/lost/obsolete": "", "/lost/taken": "old"})
    client.delete("/lost/obsolete")
    alive, ended = client.lease(600), client.lease(600)
    client.put("/lost/ended", "", lease=ended)
    before = client.put("/lost/alive", "", lease=alive).revision
    client.delete("/lost/", prefix=True)
    ended.revoke()

    page = tab.open("#/keys//lost/?tab=deleted")
    page.get_by_text("1\u2013200 of 578 keys").wait_for()
    press(page, "Next")
    page.get_by_text("201\u2013400 of 578 keys").wait_for()
    client.put("/lost/taken", "new")
    press(page, "Restore this deletion")
    dialog = page.get_by_role("dialog")
    press(dialog, "Restore 578 keys")
    dialog.get_by_text("576 keys restored").wait_for()
    assert dialog.locator("pre").all_inner_texts() == ["/lost/taken", "/lost/ended"]
    press(dialog, "Close")
    found = {each.key.decode(): each.value.decode() for each in client.scan("/lost/", prefix=True)}
    assert found == wanted | {"/lost/taken": "new", "/lost/alive": ""}
    assert client.get("/lost/alive").lease == alive.id

    client.put("/lost/added", "")
    tab.open(f"#/keys//lost/?tab=changes&from={before}")
    page.get_by_text("3 keys of 579 differ").wait_for()


def test_the_review_of_a_deletion_names_every_key_that_was_written_again(tab, client):
    names = [f"/again/{number:02}" for number in range(20)]
    client.put_many(dict.fromkeys(names, "old"))
    client.delete("/again/", prefix=True)
    client.put_many(dict.fromkeys(names[:12], "new"))
    client.delete(names[0])
    page = tab.open("#/keys//again/?tab=deleted")
    page.get_by_label("Deletion").select_option(index=1)
    press(page, "Restore this deletion")
    dialog = page.get_by_role("dialog")
    dialog.get_by_text("has 20 keys").wait_for()
    assert dialog.locator("pre").inner_text().split() == names[:12]
    press(dialog, "Restore 8 keys")
    dialog.get_by_text("8 keys restored").wait_for()
    assert dialog.locator("pre").inner_text().split() == names[:12]
    press(dialog, "Close")
    assert list(below(client, "/again/").values()) == [b"new"] * 11 + [b"old"] * 8


def test_the_newest_deletion_is_offered_even_if_it_has_one_key(tab, client):
    client.put_many({"/last/a1": "", "/last/a2": "", "/last/b": "wanted"})
    client.delete("/last/a", prefix=True)
    client.delete("/last/", prefix=True)
    page = tab.open("#/keys//last/?tab=deleted")
    press(page, "Restore this deletion")
    finish(page.get_by_role("dialog"), "Restore 1 key")
    assert below(client, "/last/") == {b"b": b"wanted"}


def review_pruning(tab, prefix, content):
    dialog = review(tab, f"#/keys/{prefix}", "Import", export_of(content))
    press(dialog, "Back")
    dialog.get_by_label("Delete the keys").check()
    press(dialog, "Review")
    return dialog


def test_an_import_that_only_deletes_says_so_and_is_one_deletion(tab, client):
    client.put_many({f"/pruned/{number:04}": "x" for number in range(600)})
    client.put("/pruned/0100-leased", "x", lease=client.lease(600))
    before = below(client, "/pruned/")
    finish(review_pruning(tab, "/pruned/", {"/pruned/0300": "x"}), "Delete 599 keys")
    tab.page.get_by_text("Delete 599 keys: done.").wait_for()
    assert list(below(client, "/pruned/")) == [b"0100-leased", b"0300"]
    press(tab.page, "Deleted keys")
    press(tab.page, "Restore this deletion")
    finish(tab.page.get_by_role("dialog"), "Restore 599 keys")
    assert below(client, "/pruned/") == before


def test_undo_takes_back_an_import_of_many_transactions_and_names_what_it_leaves(tab, client):
    client.put_many({f"/undone/{number:03}": "old" for number in range(300)})
    before = below(client, "/undone/")
    content = {f"/undone/{number:03}": "new" for number in range(0, 290, 2)}
    dialog = review_pruning(tab, "/undone/", content | {"/undone/295-between": "new"})
    finish(dialog, "Import 146 keys and delete 155 keys")
    assert set(below(client, "/undone/").values()) == {b"new"}
    client.put_many({"/undone/000": "theirs", "/undone/001": "theirs"})
    press(tab.page, "Undo")
    dialog.get_by_text("changed since").wait_for()
    assert sorted(dialog.locator("pre").inner_text().split()) == ["/undone/000", "/undone/001"]
    press(dialog, "Restore 298 keys and delete 1 key")
    dialog.get_by_text("Not taken back: 2 keys.").wait_for()
    assert ": done" not in dialog.inner_text()
    finish(dialog, "Close")
    assert below(client, "/undone/") == before | {b"000": b"theirs", b"001": b"theirs"}


def test_undo_of_a_rename_keeps_the_new_name_if_the_old_one_is_taken(tab, client):
    client.put_many({"/from/a": "1", "/from/b": "2"})
    dialog = review(tab, "#/keys//from/", "Rename", "/to/")
    finish(dialog, "Rename 2 keys")
    client.put("/from/b", "theirs")
    press(tab.page, "Undo")
    press(dialog, "Restore 1 key and delete 1 key")
    dialog.get_by_text("Not taken back: 1 key.").wait_for()
    finish(dialog, "Close")
    assert below(client, "/from/") == {b"a": b"1", b"b": b"theirs"}
    assert below(client, "/to/") == {b"b": b"2"}


def test_undo_of_a_key_whose_lease_has_ended_offers_to_restore_it_without_one(tab, client):
    lease = client.lease(600)
    client.put("/brief", "value", lease=lease)
    page = tab.open("#/key//brief")
    press(page, "Delete …")
    finish(page.get_by_role("dialog"), "Delete 1 key")
    lease.revoke()
    press(page, "Undo")
    finish(page.get_by_role("dialog"), "Restore without a lease")
    assert (client.get("/brief").value, client.get("/brief").lease) == (b"value", 0)


QUOTA = 2 << 20


def fill_up(cluster, client):
    def is_full():
        with suppress(NoSpace):
            client.put("big", b"x" * 50_000)
        sizes = [each.status().dbSize for each in cluster]
        return min(sizes) > 0.9 * QUOTA and client.maintenance.alarms()

    wait_until(is_full, "all members to be full")


def put_large_keys(client):
    for number in range(100):
        client.put(f"big/{number}", b"x" * 50_000)


def compact_from_the_box(page):
    press(page.locator(".alarm", has_text="refuses writes"), "Compact")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Keep").select_option("only the current values")
    press(dialog, "Review")
    finish(dialog, "Compact")


def test_one_compaction_on_the_page_gives_every_member_of_a_full_cluster_room(browser):
    with clustered(flags=[f"--quota-backend-bytes={QUOTA}"]) as cluster:
        cluster.start()
        with Client(cluster["n1"].endpoint) as client, console(browser, cluster["n1"].url) as tab:
            fill_up(cluster, client)
            page = tab.open("#/cluster")
            compact_from_the_box(page)
            page.locator(".alarm").wait_for(state="detached")
            assert all(each.status().dbSize < QUOTA / 2 for each in cluster)
            client.put("big", b"x" * 50_000)


def test_the_box_says_how_much_must_go_and_what_to_do_if_the_full_member_is_down(browser):
    with clustered() as cluster:
        here, full = cluster["n1"], cluster["n3"]
        full.flags = [*full.flags, f"--quota-backend-bytes={QUOTA}"]
        cluster.start()
        with Client(full.endpoint) as client, pytest.raises(NoSpace):
            put_large_keys(client)
        with console(browser, here.url) as tab:
            box = tab.open("#/cluster").locator(".alarm")
            box.get_by_text(re.compile(r"n3 has .* below 1.68 MB: at least \d+ kB")).wait_for()
            full.kill()
            box.get_by_text("n3 is down").wait_for()
            assert "Start it, or remove it" in box.inner_text()
            assert "delete keys" not in box.inner_text()


@pytest.mark.long
def test_the_box_of_a_full_cluster_stays_until_the_last_member_has_room(browser):
    with clustered(flags=[f"--quota-backend-bytes={QUOTA}", "--auto-disarm=false"]) as cluster:
        cluster.start()
        with Client(cluster["n1"].endpoint) as client, console(browser, cluster["n1"].url) as tab:
            fill_up(cluster, client)
            page = tab.open("#/cluster")
            compact_from_the_box(page)
            for command in (["defrag"], ["alarm", "disarm"]):
                assert run_cli(["--endpoints", cluster["n1"].endpoint, *command], {})[2] == 0
            page.get_by_text("n2 and n3 are nearly full").wait_for()
            assert (
                run_cli(["--endpoints", cluster["n1"].endpoint, "defrag", "--cluster"], {})[2] == 0
            )
            page.locator(".alarm").wait_for(state="detached")
