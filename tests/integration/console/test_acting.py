"""Dialogs wait visibly, act once, show all that they change, and report what has happened."""

import re
import time

import pytest

from tests.harness.freezing import frozen
from tests.harness.listener import listening
from tests.integration.console.browser import console, focused, press
from tests.integration.console.editing import below, finish, losing_a_reply, review_edit, save

WARNS_OF_LEAVING = "!dispatchEvent(new Event('beforeunload', { cancelable: true }))"
#: Presses Save again as soon as the conflict is shown, as the second of two quick presses does.
PRESS_AGAIN = """() => new MutationObserver((_, observer) => {
  if (!document.querySelector("dialog [role=alert]")) return;
  observer.disconnect();
  document.activeElement.click();
  document.querySelector("dialog [type=submit]").click();
}).observe(document.querySelector("dialog"), { childList: true, subtree: true })"""
#: A file whose first write waits for `release()`, in place of the one that a user would pick.
SLOW_FILE = """() => {
  const write = () => window.release || new Promise((resolve) => (window.release = resolve));
  const file = { write, close: () => (window.fate = "saved"), abort: () => (window.fate = "gone") };
  window.showSaveFilePicker = async () => ({ createWritable: () => file });
}"""
CLOSED_PICKER = """() => {
  window.showSaveFilePicker = () => Promise.reject(new DOMException("aborted", "AbortError"));
}"""


def test_a_second_press_of_save_leaves_the_conflict_with_its_bytes_and_lease(tab, client):
    client.put("/twice", b"\0\0\0\1")
    dialog = review_edit(tab, "/twice", "00 00 00 02")
    lease = client.lease(600)
    client.put("/twice", b"\0\0\0\7", lease=lease)
    tab.page.evaluate(PRESS_AGAIN)
    press(dialog, "Save")
    dialog.get_by_text("Another client wrote it").wait_for()
    assert focused(tab.page) == "Back"
    assert "00 00 00 07" in dialog.locator("td.removed:not(.number)").inner_text()
    assert "00 00 00 02" in dialog.locator("td.added:not(.number)").inner_text()
    dialog.get_by_text(f"Lease: {lease.id:x}, as before").wait_for()
    assert client.get("/twice").value == b"\0\0\0\7"
    save(dialog)
    assert (client.get("/twice").value, client.get("/twice").lease) == (b"\0\0\0\2", lease.id)


def test_a_save_shows_that_it_waits_and_recognises_its_own_write(tab, server, client):
    page = tab.page
    client.put("/waits", "old")
    dialog = review_edit(tab, "/waits", "new")
    assert page.evaluate(WARNS_OF_LEAVING)
    with losing_a_reply(page):
        press(dialog, "Save")
        dialog.get_by_text("may have been made").wait_for()
    save(dialog)
    assert (client.get("/waits").value, client.get("/waits").version) == (b"new", 2)
    assert not page.evaluate(WARNS_OF_LEAVING)

    page.locator("pre.value", has_text="new").wait_for()
    dialog = review_edit(tab, "/waits", "newer")
    with frozen(server.pid):
        press(dialog, "Save")
        dialog.get_by_text("Waiting for the server").wait_for()
        page.keyboard.press("Escape")
        question = page.get_by_role("dialog", name="Stop waiting?")
        assert "may still be saved" in question.inner_text()
        press(question, "Stop waiting")
        page.get_by_text("Stopped; nothing was written.").wait_for()
    assert client.get("/waits").value == b"new"


def test_a_new_key_refuses_a_taken_name_and_a_bad_ttl_and_takes_hexadecimal(tab, client):
    client.put("/new/taken", "theirs")
    page = tab.open("#/keys//new/")
    press(page, "New key")
    dialog = page.get_by_role("dialog")
    name = dialog.get_by_role("textbox", name="Key")
    name.fill("/new/taken")
    press(dialog, "Review")
    dialog.get_by_text("/new/taken exists already").wait_for()
    name.fill("/new/free")
    dialog.get_by_label("Syntax").select_option("Hex")
    dialog.get_by_label("Value in hexadecimal").fill("00 ff")
    dialog.get_by_label("Lease").select_option("new")
    for ttl in ("0", "", "-5", "1.5"):
        dialog.get_by_role("spinbutton").fill(ttl)
        press(dialog, "Review")
        assert dialog.get_by_role("alert").inner_text().startswith("TTL in seconds: ")
    dialog.get_by_label("Lease").select_option("none")
    press(dialog, "Review")
    dialog.get_by_text("This creates the key /new/free").wait_for()
    save(dialog)
    assert (client.get("/new/free").value, client.get("/new/free").lease) == (b"\0\xff", 0)

    press(page, "Edit")
    dialog.get_by_label("Lease").select_option("new")
    press(dialog, "Review")
    dialog.get_by_text("Lease: none → a new one with a TTL of 60 s").wait_for()
    press(dialog, "Close")


def test_a_quota_form_shows_the_quota_that_it_would_replace(tab, client):
    client.quotas.set("/limited/", max_bytes=5000, max_keys=7)
    page = tab.open("#/cluster")
    press(page, "Set a quota")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Prefix").fill("/limited/*")
    press(dialog, "Save")
    dialog.get_by_text("Leave the * at the end out").wait_for()
    dialog.get_by_label("Prefix").fill("/limited/")
    dialog.get_by_text("replaces the present quota: 5,000 bytes and 7 keys").wait_for()
    dialog.get_by_label("Maximum keys").fill("8")
    client.quotas.set("/limited/", max_bytes=5000, max_keys=9)
    press(dialog, "Save")
    dialog.get_by_text("has changed to: 5,000 bytes and 9 keys").wait_for()
    save(dialog)
    assert [each[:3] for each in client.quotas.list()] == [(b"/limited/", 5000, 8)]


def test_maintenance_reports_only_what_it_has_done(tab, client):
    page = tab.open("#/cluster")
    dialog = page.get_by_role("dialog")
    press(page, "Compact")
    # Nothing in this store is as old as 10 minutes.
    assert dialog.get_by_label("Keep").input_value() == "0"
    dialog.get_by_label("Keep").select_option("the last day")
    press(dialog, "Review")
    dialog.get_by_text("Nothing is older than a day").wait_for()
    assert focused(page) == "Cancel"
    press(dialog, "Cancel")

    press(page, "Remove")
    dialog.get_by_text("This member serves this page").wait_for()
    press(dialog, "Cancel")

    page.evaluate(SLOW_FILE)
    press(page, "Take a snapshot")
    press(dialog, "Save to a file")
    page.wait_for_function("() => 'release' in window")
    press(dialog, "Stop")
    page.evaluate("release()")
    page.get_by_text("no snapshot was saved").wait_for()
    assert page.evaluate("fate") == "gone"


def test_ages_go_by_the_servers_clock_if_that_of_the_browser_is_ahead(browser, server, client):
    first = client.put("/young", "first").revision
    last = client.put("/young", "second").revision
    with console(browser, server.url) as tab:
        tab.page.clock.set_system_time(time.time() + 2 * 3600)
        page = tab.open("#/key//young?tab=history")
        page.get_by_role("option").first.get_by_text(re.compile("now|second|minute")).wait_for()
        dialog = page.get_by_role("dialog")
        press(page, "Show the keys of another time")
        press(dialog, "1 hour ago")
        page.locator(".banner").wait_for()
        assert page.url.endswith("rev=1")

        press(tab.open("#/cluster"), "Compact")
        dialog.get_by_label("Keep").select_option("the last hour")
        press(dialog, "Review")
        dialog.get_by_text("Nothing is older than an hour").wait_for()
        dialog.get_by_label("Keep").select_option("only the current values")
        press(dialog, "Review")
        dialog.get_by_text(f"before revision {last}, which was written").wait_for()
    assert client.get("/young", revision=first).value == b"first"


@pytest.mark.parametrize(
    ("lines", "is_reset", "told"),
    [(1, False, "ended early"), (-1, False, "ended early"), (1, True, "connection has broken")],
    ids=["after-one-part", "before-the-checksum", "reset"],
)
def test_a_snapshot_that_a_proxy_cuts_off_is_not_saved(tab, server, client, lines, is_reset, told):
    client.put("/large", b"x" * 1_000_000)
    whole = tab.context.request.post(f"{server.url}/v3/maintenance/snapshot", data="{}").body()
    body = b"".join(whole.splitlines(keepends=True)[:lines])

    def proxy(connection):
        request = b""
        while not request.endswith(b"{}"):
            request += connection.recv(65536) or b"{}"
        length = len(whole if is_reset else body)
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (length, body))

    page = tab.open("#/cluster")
    page.evaluate(SLOW_FILE)
    page.evaluate("() => { window.release = true; window.fate = 'open'; }")
    with listening(proxy) as port:
        page.route("**/snapshot", lambda route: route.continue_(url=f"http://127.0.0.1:{port}/"))
        press(page, "Take a snapshot")
        dialog = page.get_by_role("dialog")
        press(dialog, "Save to a file")
        alert = dialog.get_by_role("alert").inner_text()
        page.unroute("**/snapshot")
    assert told in alert
    assert "No snapshot was saved" in alert
    assert page.evaluate("fate") == "gone"
    press(dialog, "Cancel")


def test_a_closed_file_picker_and_a_huge_quota_get_plain_words(tab):
    page = tab.open("#/cluster")
    dialog = page.get_by_role("dialog")
    page.evaluate(CLOSED_PICKER)
    press(page, "Take a snapshot")
    press(dialog, "Save to a file")
    dialog.get_by_text("No file was chosen").wait_for()
    press(dialog, "Cancel")

    press(page, "Set a quota")
    for label, told in (("Maximum keys", "Maximum keys: "), ("Maximum size", "at most 9,000 TB")):
        dialog.get_by_label(label).fill("1" + "0" * 20)
        press(dialog, "Save")
        dialog.get_by_role("alert").get_by_text(told).wait_for()
        dialog.get_by_label(label).fill("")
    press(dialog, "Cancel")


@pytest.mark.long
def test_a_rename_names_a_key_that_was_written_into_the_folder_meanwhile(tab, client):
    client.put_many({f"/before/{number:03}": "" for number in range(70)})
    page = tab.open("#/keys//before/")
    press(page, "Rename")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("textbox").fill("/after/")
    press(dialog, "Review")

    def interfere(route):
        if client.get("/after/000"):
            client.put("/before/late", "")
        route.continue_()

    page.route("**/kv/txn", interfere)
    press(dialog, "Rename 70 keys")
    dialog.get_by_text("still under the old name: /before/late.").wait_for()
    page.unroute("**/kv/txn")
    press(dialog, "Close")
    press(page, "Undo")
    finish(dialog, "Restore 70 keys and delete 70 keys")
    assert (len(below(client, "/before/")), below(client, "/after/")) == (71, {})
