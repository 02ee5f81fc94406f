"""An edit changes only the bytes that the user touched, and the review shows carriage returns."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING
from urllib.parse import quote

import pytest

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

    from pykvd import Client
    from tests.integration.console.browser import Console

NUMBERS = count()
BOM = b"\xef\xbb\xbf"
#: Replaces the whole text in one edit, as a paste does; `fill` is slow with many lines.
REPLACE_ALL = """(area, text) => {
  area.value = text;
  area.dispatchEvent(new InputEvent("input", { inputType: "insertFromPaste" }));
}"""

#: The value, the keys that are pressed from its start, and the value that is saved.
EDITS = {
    "typed": (b"a\nb\r\nc\rd", "x ArrowDown End y", b"xa\nby\r\nc\rd"),
    "only CRLF": (b"a\r\nb\r\n", "End Enter x", b"a\r\nx\r\nb\r\n"),
    "only CR": (b"a\rb\r", "End Enter x", b"a\rx\rb\r"),
    "BOM": (BOM + b"a\r\nb\n", "Control+End x", BOM + b"a\r\nb\nx"),
    "inserted": (b"a\r\nb\n", "End Enter x ArrowDown End Enter y", b"a\r\nx\r\nb\ny\n"),
    "empty line after CR": (b"a\rb\n", "ArrowDown Enter", b"a\r\rb\n"),
    "last end added": (b"a\nb\r\nc", "Control+End Enter", b"a\nb\r\nc\r\n"),
    "last end deleted": (b"a\r\nb\n", "Control+End Backspace", b"a\r\nb"),
    "first twin deleted": (b"a\r\na\nb", "Shift+ArrowDown Delete", b"a\nb"),
    "second twin deleted": (b"a\r\na\nb", "ArrowDown Shift+ArrowDown Delete", b"a\r\nb"),
    "moved": (b"a\r\nb\nc\n", "Shift+ArrowDown Control+x ArrowDown Control+v", b"b\na\r\nc\n"),
    "undone": (b"\r\n\n\r\nb", "Control+a Delete Control+z Control+End x", b"\r\n\n\r\nbx"),
    "redone": (b"a\r\na\nb", "Shift+ArrowDown Delete Control+z Control+Shift+z", b"a\nb"),
}


def edit(tab: Console, client: Client, value: bytes) -> tuple[str, Locator]:
    """Write a new key and open its editor; returns the key and the text area."""
    key = f"/ends/{next(NUMBERS)}"
    client.put(key, value)
    page = tab.open(f"#/key/{key}")
    page.get_by_role("heading", name=key, exact=True).wait_for()
    page.get_by_role("button", name="Edit").click()
    return key, page.locator("dialog textarea")


def review(page: Page) -> None:
    page.locator("dialog button", has_text="Review").press("Enter")
    page.locator("dialog button", has_text="Back").wait_for()


def save(page: Page) -> None:
    page.locator("dialog button", has_text="Save").press("Enter")
    page.locator("dialog").wait_for(state="detached")


def reviewed_lines(page: Page, kind: str) -> list[str]:
    cells = page.locator(f"dialog .diff td.{kind}:not(.number)").all_text_contents()
    return [cell.removeprefix(f"{kind}: ").removesuffix("\n") for cell in cells]


@pytest.mark.parametrize(("before", "keys", "after"), EDITS.values(), ids=list(EDITS))
def test_editing_a_value_preserves_the_line_endings_of_untouched_lines(
    tab, client, before, keys, after
):
    key, area = edit(tab, client, before)
    area.press("Control+Home")
    for pressed in keys.split():
        tab.page.keyboard.press(pressed)
    review(tab.page)
    save(tab.page)
    assert client.get(key).value == after


def test_the_save_preview_reports_when_an_edit_joins_cr_and_lf_into_one_line_ending(tab, client):
    key, area = edit(tab, client, b"a\rb\nc")
    for pressed in ("Control+Home", "ArrowDown", "Delete"):
        area.press(pressed)
    review(tab.page)
    assert "one line end" in tab.page.locator("dialog").inner_text()
    save(tab.page)
    assert client.get(key).value == b"a\r\nc"


def test_pasting_over_a_value_preserves_each_unchanged_lines_crlf_or_lf(tab, client):
    key, area = edit(tab, client, b"a=1\nb=2\r\nc=3\nd=4\r\ne=5\nf=6\n")
    area.fill("d=4\na=1\nb=changed\nc=3\ne=5\nnew\nf=6\n")
    review(tab.page)
    save(tab.page)
    assert client.get(key).value == b"d=4\r\na=1\nb=changed\r\nc=3\ne=5\nnew\nf=6\n"


def test_reordering_the_lines_of_a_large_value_preserves_each_lines_crlf_or_lf(tab):
    lines = [f"{number}" + ("\n" if number % 3 else "\r\n") for number in range(150_000)]
    reverse = """async (value) => {
      const { LineEnds } = await import("./line-ends.js");
      const ends = new LineEnds(value);
      const text = `${ends.text.trimEnd().split("\\n").reverse().join("\\n")}\\n`;
      ends.edited(text, text.length, false);
      return ends.restore();
    }"""
    saved = tab.open().evaluate(reverse, "".join(lines))
    assert saved.splitlines(keepends=True) == lines[::-1]


@pytest.mark.long
def test_editing_a_large_value_preserves_its_mixed_line_endings(tab, client):
    value = b"".join(b"line %d%s" % (n, b"\n" if n % 3 else b"\r\n") for n in range(80_000))
    key, area = edit(tab, client, value)
    area.evaluate(REPLACE_ALL, "#" + value.decode().replace("\r", "") + "#")
    review(tab.page)
    save(tab.page)
    assert client.get(key).value == b"#" + value + b"#"


def test_the_save_preview_and_the_value_view_show_carriage_returns_as_escapes(tab, client):
    _, area = edit(tab, client, b"a\r\nb\rc\n")
    area.fill("ax\nbx\ncx\n")
    review(tab.page)
    assert reviewed_lines(tab.page, "removed") == [r"a\x0d\x0a", r"b\x0d", "c"]
    assert reviewed_lines(tab.page, "added") == [r"ax\x0d\x0a", r"bx\x0d", "cx"]
    save(tab.page)
    tab.page.locator("pre.value", has_text=r"ax\x0d\x0a bx\x0d cx").wait_for()


def test_formatting_a_json_value_keeps_crlf_and_the_save_preview_shows_the_change(tab, client):
    key, _ = edit(tab, client, b'{"a":1}\r\n')
    tab.page.get_by_role("button", name="Format").click()
    review(tab.page)
    assert reviewed_lines(tab.page, "removed") == [r'{"a":1}\x0d\x0a']
    save(tab.page)
    assert client.get(key).value == b'{\r\n  "a": 1\r\n}\r\n'


def test_the_history_shows_and_restores_a_change_of_line_ends_in_json(tab, client):
    client.put("/ends/history", b"[1,\r\n2]")
    client.put("/ends/history", b"[1,\n2]")
    page = tab.open("#/key//ends/history?tab=history")
    page.locator(".diff td.removed", has_text=r"[1,\x0d\x0a").wait_for()
    page.get_by_role("option").last.click()
    page.get_by_role("button", name="Restore this value").click()
    page.get_by_text("has the value of revision").wait_for()
    assert client.get("/ends/history").value == b"[1,\r\n2]"


@pytest.mark.parametrize("folder", [b"/a\r\n\\x41/", b"/b\xff/"], ids=["line end", "binary"])
def test_creating_or_copying_a_key_preserves_the_exact_bytes_of_its_folder_prefix(
    tab, client, folder
):
    page = tab.open(f"#/keys/{quote(folder)}")
    for action, name, confirmation in (("New key", "k", "Save"), ("Copy …", "2", "Copy 1 key")):
        page.get_by_role("button", name=action).click()
        page.locator("dialog input").first.press("End")
        page.keyboard.type(name)
        review(page)
        page.get_by_role("button", name=confirmation).click()
        page.locator("h1", has_text=name).filter(has_not_text="All keys").wait_for()
    assert client.get(folder + b"k") is not None
    assert client.get(folder + b"k2") is not None
