"""Helpers that fill in and confirm the console's dialogs in a browser test."""

import json
import re
from contextlib import contextmanager

from tests.integration.console.browser import press, reload


def review_edit(tab, key, text):
    """Open the editor of a key, enter a value and ask for the review; returns the dialog."""
    page = tab.open(f"#/key/{key}")
    page.get_by_role("heading", name=key).wait_for()
    press(page, "Edit")
    dialog = page.get_by_role("dialog", name=f"Edit {key}")
    dialog.get_by_role("textbox", name="Value").fill(text)
    press(dialog, "Review")
    dialog.get_by_role("button", name="Back").wait_for()
    return dialog


def save(dialog):
    """Press Save, and wait until that has succeeded."""
    press(dialog, "Save")
    dialog.wait_for(state="detached")


def below(client, prefix):
    """The values of a folder by their names in it."""
    return {each.key[len(prefix) :]: each.value for each in client.scan(prefix, prefix=True)}


def review(tab, address, action, given):
    """Open the dialog of an action, give it a name or files, and ask for the plan."""
    page = tab.open(address)
    reload(page)
    press(page, f"{action} …")
    dialog = page.get_by_role("dialog")
    if isinstance(given, str):
        dialog.get_by_role("textbox").fill(given)
    else:
        dialog.locator("[type=file]").set_input_files(given)
    press(dialog, "Review")
    return dialog


def finish(dialog, name):
    press(dialog, name)
    dialog.wait_for(state="detached")


def file(name, content):
    return {"name": name, "mimeType": "application/octet-stream", "buffer": content}


def export_of(values):
    """A file for Import with these keys and values."""
    return [file("a.json", json.dumps(values).encode())]


@contextmanager
def losing_a_reply(page, path="kv/txn", *, skip=0, arrives=True):
    """Lose the reply to one write to `path`, after `skip` others; unless it `arrives`, the request.

    The block must wait for the page to notice.
    """
    writes = []

    def lose(route):
        body = route.request.post_data
        # The page also reads by transactions.
        is_write = path != "kv/txn" or "request_put" in body or "request_delete_range" in body
        if is_write:
            writes.append(body)
        if not is_write or len(writes) != skip + 1:
            route.continue_()
            return
        if arrives:
            route.fetch()
        route.abort()

    page.route(f"**/{path}", lose)
    try:
        yield
    finally:
        page.unroute(f"**/{path}", lose)
    assert len(writes) > skip


def repeat_after_a_lost_reply(dialog, action, path="kv/txn"):
    """Press `action`, lose the reply, and press it again.

    Returns the dialog's refusal of the second attempt and closes it, or None if that succeeds.
    """
    with losing_a_reply(dialog.page, path):
        press(dialog, action)
        doubt = dialog.get_by_role("alert").filter(has_text=re.compile("may have been|may be writ"))
        first = doubt.element_handle()
    press(dialog, action)
    first.wait_for_element_state("hidden")
    if not dialog.count():
        return None
    refusal = dialog.get_by_role("alert").inner_text()
    finish(dialog, "Close")
    return refusal
