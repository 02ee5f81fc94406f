"""Undo takes back what a rename, copy, upload or import may have written, and nothing else."""

from pykvd import Client
from tests.harness import PYKVD, running
from tests.integration.console.browser import console, log_in, press
from tests.integration.console.editing import (
    below,
    export_of,
    file,
    finish,
    losing_a_reply,
    review,
    review_edit,
    save,
)


def numbered(prefix, value, numbers=range(200)):
    return {f"{prefix}{number:03}": value for number in numbers}


def review_overwrites(tab, client, prefix):
    """Review an import that overwrites 200 keys: 126 in one transaction, and 74 in another."""
    client.put_many(numbered(prefix, "old"))
    return review(tab, f"#/keys/{prefix}", "Import", export_of(numbered(prefix, "new")))


def undo(page, action):
    press(page, "Undo")
    finish(page.get_by_role("dialog"), action)
    page.get_by_text(f"{action}: done.").wait_for()


def test_undo_covers_a_transaction_whose_reply_was_lost(tab, client):
    dialog = review_overwrites(tab, client, "/doubt/")
    with losing_a_reply(tab.page):
        press(dialog, "Import 200 keys")
        dialog.get_by_text("Stopped after 0 of 200 keys; 126 more may be written.").wait_for()
    press(dialog, "Review")
    finish(dialog, "Import 74 keys")
    undo(tab.page, "Restore 200 keys")
    assert list(below(client, "/doubt/").values()) == [b"old"] * 200


def test_undo_covers_a_transaction_that_the_browser_has_sent_twice(tab, client):
    dialog = review_overwrites(tab, client, "/resent/")

    def send_twice(route):
        route.fetch()
        route.continue_()

    tab.page.route("**/kv/txn", send_twice)
    finish(dialog, "Import 200 keys")
    tab.page.unroute_all(behavior="wait")
    undo(tab.page, "Restore 200 keys")
    assert list(below(client, "/resent/").values()) == [b"old"] * 200


def test_undo_leaves_the_equal_values_of_others_where_nothing_was_sent_or_arrived(tab, client):
    client.put_many(numbered("/others/", "old", range(300)))
    export = export_of(numbered("/others/", "new", range(300)))
    dialog = review(tab, "#/keys//others/", "Import", export)
    with losing_a_reply(tab.page, skip=1, arrives=False):
        press(dialog, "Import 300 keys")
        dialog.get_by_text("Stopped after 126 of 300 keys; 126 more may be written.").wait_for()
    finish(dialog, "Cancel")
    theirs = numbered("/others/", "new", [130, *range(252, 300)])
    client.put_many(theirs)
    press(tab.page, "Undo")
    press(dialog, "Restore 126 keys")
    dialog.get_by_text("Not taken back: 1 key.").wait_for()
    assert dialog.locator("pre").inner_text() == "/others/130"
    finish(dialog, "Close")
    new = [name for name, value in below(client, "/others/").items() if value == b"new"]
    assert [f"/others/{name.decode()}" for name in new] == list(theirs)


def test_undo_restores_what_another_client_wrote_between_two_attempts(tab, client):
    dialog = review_overwrites(tab, client, "/twice/")
    with losing_a_reply(tab.page, skip=1, arrives=False):
        press(dialog, "Import 200 keys")
        dialog.get_by_text("Stopped after 126 of 200 keys").wait_for()
    client.put("/twice/000", "theirs")
    press(dialog, "Review")
    finish(dialog, "Import 75 keys")
    undo(tab.page, "Restore 200 keys")
    assert list(below(client, "/twice/").values()) == [b"theirs"] + [b"old"] * 199


def test_a_rename_and_its_undo_are_finished_after_lost_replies(tab, client):
    client.put_many(numbered("/here/", "x", range(100)))
    dialog = review(tab, "#/keys//here/", "Rename", "/there/")
    with losing_a_reply(tab.page):
        press(dialog, "Rename 100 keys")
        dialog.get_by_text("63 more may be written").wait_for()
    press(dialog, "Review")
    finish(dialog, "Rename 37 keys")
    press(tab.page, "Undo")
    with losing_a_reply(tab.page):
        press(dialog, "Restore 100 keys and delete 100 keys")
        dialog.get_by_text("126 more may be written").wait_for()
    press(dialog, "Review")
    finish(dialog, "Restore 37 keys and delete 37 keys")
    assert (len(below(client, "/here/")), below(client, "/there/")) == (100, {})


def test_an_import_that_is_stopped_half_way_can_be_undone(tab, client):
    dialog = review_overwrites(tab, client, "/stopped/")
    page, held = tab.page, []

    def hold_write(route):
        if "request_put" in route.request.post_data:
            held.append(route)
            page.evaluate("window.isHeld = true")
        else:
            route.continue_()

    page.route("**/kv/txn", hold_write)
    press(dialog, "Import 200 keys")
    page.wait_for_function("() => window.isHeld")
    finish(dialog, "Stop")
    held[0].continue_()
    page.get_by_text("Import: Stopped after 126 of 200 keys.").wait_for()
    page.unroute("**/kv/txn")
    undo(page, "Restore 126 keys")
    assert set(below(client, "/stopped/").values()) == {b"old"}


def test_the_review_refuses_a_value_that_the_server_would_not_take(tab, client):
    before = client.put("/sizes/b", "old").revision
    files = [file("a", b"small"), file("b", b"x" * 1_700_000)]
    dialog = review(tab, "#/keys//sizes/", "Upload", files)
    dialog.get_by_text("/sizes/b would have 1.7 MB. This is more than the server takes").wait_for()
    dialog.locator("[type=file]").set_input_files([file("b", b"x" * 1_500_000)])
    press(dialog, "Review")
    dialog.get_by_text("1 key will be overwritten").wait_for()
    assert client.get("/sizes/b").mod_revision == before
    finish(dialog, "Upload 1 key")
    assert len(client.get("/sizes/b").value) == 1_500_000


def test_undo_stays_until_it_is_dismissed_or_a_change_is_made_or_its_user_logs_out(browser):
    with (
        running(PYKVD, ["--bcrypt-cost=4"]) as server,
        Client(server.endpoint, user="root", password="pw") as client,
        console(browser, server.url) as tab,
    ):
        client.put("/a", "1")
        client.auth.add_user("root", "pw")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        tab.page.clock.install()
        page = tab.open("#/key//a")
        log_in(page)
        dialog = page.get_by_role("dialog")
        offer = page.get_by_role("button", name="Undo")

        def copy_to(name):
            press(page, "Copy …")
            dialog.get_by_role("textbox").fill(name)
            press(dialog, "Review")
            finish(dialog, "Copy 1 key")
            page.get_by_role("heading", name=name).wait_for()
            assert offer.is_visible()

        copy_to("/b")
        press(page, "Copy the name")
        message = page.locator(".toast:not(.offer):not(:empty)")
        message.wait_for()
        page.clock.fast_forward("01:00")
        message.wait_for(state="detached")
        press(page, "Undo")
        finish(dialog, "Cancel")
        assert offer.is_visible()
        save(review_edit(tab, "/b", "2"))
        assert not offer.is_visible()
        for name, ending in (("/c", "Dismiss"), ("/d", "Log out")):
            copy_to(name)
            press(page, ending)
            assert page.locator(".offer").text_content() == ""
