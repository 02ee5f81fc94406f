"""The steps of the console's editor, for tests that go through it."""

from tests.integration.console.browser import press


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
