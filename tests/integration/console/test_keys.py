"""The page of keys, in a real browser against a real server."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import pytest

from tests.integration.console.browser import press, reload
from tests.integration.console.editing import below, save

if TYPE_CHECKING:
    from pykvd import Client
    from tests.integration.console.browser import Console

HOSTILE = "<img src=x onerror=alert(1)>"
HOLD_REQUESTS = """() => {
  const real = fetch;
  const released = new Promise((resolve) => (window.release = resolve));
  window.fetch = (...given) => released.then(() => real(...given));
}"""


@pytest.mark.long
def test_expanding_a_folder_in_the_key_tree_loads_its_keys_100_at_a_time(
    tab: Console, client: Client
) -> None:
    for number in range(230):
        client.put(f"/tree/many/{number:03}", "x")
    client.put("/tree/one", "1")
    page = tab.open("#/keys//tree/")
    page.get_by_role("treeitem", name="many/, 230 keys").click()
    page.get_by_role("treeitem", name="099").wait_for()
    assert page.get_by_role("treeitem", name="100").count() == 0
    page.get_by_text("More keys").click()
    page.get_by_role("treeitem", name="199").wait_for()


@pytest.mark.long
def test_a_deep_link_selects_its_key_and_can_load_the_earlier_keys(
    tab: Console, client: Client
) -> None:
    names = [f"{number:03}" for number in range(250)]
    for name in names:
        client.put(f"/deep/{name}", "x")
    for number in range(120):
        client.put(f"/deep/100/{number}", "x")
    page = tab.open("#/key//deep/240")
    reload(page)  # closes the folders of other tests
    page.get_by_role("treeitem", name="240", selected=True).wait_for()
    for first in ("140", "041", "000"):
        page.get_by_text("Earlier keys").click()
        page.get_by_role("treeitem", name=first, exact=True).wait_for()
    assert page.locator("[role=group] .name").all_inner_texts() == sorted([*names, "100/"])
    assert page.get_by_text("Earlier keys").count() == 0
    reload(page)
    page.get_by_role("treeitem", name="240", selected=True).wait_for()
    tab.open("#/key//deep/005").get_by_role("treeitem", name="005", selected=True).wait_for()


@pytest.mark.long
def test_the_editor_highlights_and_checks_yaml(tab: Console, client: Client) -> None:
    text = 'port: 80 # http\nscript: |\n  a: b\nname: "x # y"\nref: !Ref z\n'
    client.put("/edit/yaml", text)
    page = tab.open("#/key//edit/yaml")
    page.get_by_role("button", name="Edit").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_text("Valid YAML", exact=True).wait_for()
    assert dialog.locator(".token-member").all_inner_texts() == ["port", "script", "name", "ref"]
    assert dialog.locator(".token-comment").all_text_contents() == [" # http\n"]
    assert dialog.locator(".editor pre").text_content() == text + "\n"
    dialog.get_by_role("textbox").fill("port: 80\n  name: x\n")
    dialog.get_by_text("Not valid YAML: line 2").wait_for()
    dialog.get_by_role("button", name="Review").click()
    dialog.get_by_role("button", name="Save anyway").click()
    page.get_by_text("/edit/yaml is saved").wait_for()


def test_escape_in_the_editor_asks_before_discarding_changes(tab: Console, client: Client) -> None:
    client.put("/edit/kept", '{"a": 1}')
    page = tab.open("#/key//edit/kept")
    page.get_by_role("button", name="Edit").click()
    value = page.get_by_role("textbox", name="Value")
    value.fill('{"b": 2}')
    assert page.locator(".editor .token-member").inner_text() == '"b"'
    question = page.get_by_role("dialog", name="Discard your changes?")
    for state in ("visible", "detached", "visible", "detached", "visible"):
        page.keyboard.press("Escape")
        question.wait_for(state=state)
    assert value.input_value() == '{"b": 2}'
    question.get_by_role("button", name="Discard").click()
    value.wait_for(state="detached")
    assert client.get("/edit/kept").value == b'{"a": 1}'


def test_html_in_keys_and_values_is_shown_as_plain_text(tab: Console, client: Client) -> None:
    client.put(HOSTILE, "<script>alert(2)</script>")
    page = tab.open()
    page.get_by_role("treeitem", name=HOSTILE).click()
    page.get_by_role("heading", name=HOSTILE).wait_for()
    page.get_by_text("<script>alert(2)</script>").wait_for()
    assert page.locator("main img, main script").count() == 0


@pytest.mark.long
def test_keys_can_be_browsed_edited_and_searched_by_keyboard_alone(
    tab: Console, client: Client
) -> None:
    client.put("/walk/a", "first")
    client.put("/walk/b", "second")
    page = tab.open("#/keys//walk/")
    page.get_by_role("treeitem", name="b", exact=True).wait_for()
    page.get_by_role("treeitem", name="/walk/").focus()
    for key in ("ArrowLeft", "ArrowRight", "ArrowRight", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    page.get_by_role("heading", name="/walk/b").wait_for()
    page.get_by_role("button", name="Edit").wait_for()
    page.keyboard.press("e")
    page.get_by_role("textbox", name="Value").wait_for()
    page.keyboard.press("Escape")
    page.keyboard.press("/")
    page.keyboard.type("/walk/a")
    page.get_by_text("1 key with this prefix").wait_for()
    page.keyboard.press("Enter")
    page.get_by_role("heading", name="/walk/a").wait_for()


@pytest.mark.long
def test_a_key_search_matches_substrings_regardless_of_case(tab: Console, client: Client) -> None:
    client.put("/find/the/Needle/here", "x")
    page = tab.open("#/keys//find/")
    page.get_by_label("Search keys").fill("needle")
    page.get_by_role("link", name="/find/the/Needle/here").wait_for()
    reload(page)  # the search has an address too
    page.get_by_role("link", name="/find/the/Needle/here").click()
    page.get_by_role("heading", name="/find/the/Needle/here").wait_for()


def test_editing_a_value_shows_a_diff_before_it_is_saved(tab: Console, client: Client) -> None:
    client.put("/edit/limits", '{"requests":100,"id":12345678901234567890}')
    page = tab.open("#/key//edit/limits")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("button", name="Format").click()
    value = page.get_by_role("textbox", name="Value")
    assert "12345678901234567890" in value.input_value()
    value.fill(value.input_value().replace("100", "250"))
    page.get_by_text("Valid JSON").wait_for()
    page.get_by_role("button", name="Review").click()
    assert page.locator(".diff td.removed:not(.number)").inner_text().endswith('"requests": 100,')
    assert page.locator(".diff td.added:not(.number)").inner_text().endswith('"requests": 250,')
    page.get_by_role("button", name="Save").click()
    page.get_by_text("is saved").wait_for()
    assert json.loads(client.get("/edit/limits").value)["requests"] == 250


@pytest.mark.long
def test_saving_over_a_concurrent_change_shows_the_conflict_first(
    tab: Console, client: Client
) -> None:
    client.put("/race/k", "before")
    page = tab.open("#/key//race/k")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("textbox", name="Value").fill("mine")
    page.get_by_role("button", name="Review").click()
    client.put("/race/k", "theirs")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Another client wrote it").wait_for()
    assert client.get("/race/k").value == b"theirs"
    page.locator(".diff td.removed", has_text="theirs").wait_for()
    page.get_by_role("button", name="Save").click()
    page.get_by_text("is saved").wait_for()
    assert client.get("/race/k").value == b"mine"


def test_deleting_a_folder_requires_typing_its_key_count(tab: Console, client: Client) -> None:
    for number in range(12):
        client.put(f"/gone/{number}", "x")
    client.put("/gonebutnot", "x")
    page = tab.open("#/keys//gone/")
    page.get_by_role("button", name="Delete 12 keys").click()
    confirm = page.get_by_role("dialog").get_by_role("button", name="Delete 12 keys")
    assert confirm.is_disabled()
    page.get_by_label("Type 12 to confirm").fill("12")
    client.put("/gone/12", "x")
    confirm.click()
    page.get_by_text("Keys were written concurrently").wait_for()
    page.get_by_label("Type 13 to confirm").fill("13")
    page.get_by_role("dialog").get_by_role("button", name="Delete 13 keys").click()
    page.get_by_text("13 keys deleted").wait_for()
    assert client.get("/gonebutnot") is not None
    assert client.get("/gone/3") is None


def test_leading_and_trailing_spaces_in_keys_and_values_are_made_visible(
    tab: Console, client: Client
) -> None:
    client.put_many({"/ends/db": "secret", "/ends/db ": " a b\xa0\n", "/ends/ db": "line\n"})
    page = tab.open("#/keys//ends/")
    for name in ("db", "db\\x20", "\\x20db"):
        page.get_by_role("treeitem", name=name, exact=True).wait_for()
    page.get_by_role("cell", name="secret").wait_for()
    previews = page.locator("tbody .content").all_inner_texts()
    assert previews == ["line", "secret", "\\x20a b\\xc2\\xa0"]
    page.get_by_label("Search keys").fill("b ")
    page.get_by_role("link", name="/ends/db\\x20").click()
    page.get_by_text("\\x20a b\\xc2\\xa0", exact=True).and_(page.locator("pre")).wait_for()

    page = tab.open("#/key//ends/db")
    page.get_by_role("button", name="Edit").click()
    page.get_by_role("textbox", name="Value").fill("secret ")
    page.get_by_role("button", name="Review").click()
    assert page.locator(".diff td.removed:not(.number)").inner_text().endswith("secret")
    assert page.locator(".diff td.added:not(.number)").inner_text().endswith("secret\\x20")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("is saved").wait_for()
    assert client.get("/ends/db").value == b"secret "


def test_a_typed_name_means_the_key_that_is_shown_so(tab, client):
    client.put(b"/typed/a\xff", "binary")
    page = tab.open("#/keys//typed/")
    page.get_by_role("cell", name="binary").wait_for()
    press(page, "New key")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("textbox", name="Key").fill(r"/typed/a\xff")
    dialog.get_by_text("stands for one byte").wait_for()
    press(dialog, "Review")
    dialog.get_by_text("exists already").wait_for()
    dialog.get_by_role("textbox", name="Key").fill(r"/typed/a\x5cxff\dir")
    press(dialog, "Review")
    save(dialog)
    assert list(below(client, "/typed/")) == [rb"a\xff\dir", b"a\xff"]
    page.get_by_role("heading", name=r"/typed/a\x5cxff\dir").wait_for()
    page.get_by_label("Search keys").fill(r"/typed/a\xff")
    page.get_by_text("1 key with this prefix").wait_for()
    page.get_by_role("link", name=r"/typed/a\xff", exact=True).first.click()
    page.locator("pre", has_text="binary").wait_for()
    page.get_by_label("Search keys").fill("")


def test_a_section_in_brackets_is_text_and_a_broken_list_is_invalid_json(tab, client):
    page = tab.open("#/keys//syntax/")
    page.get_by_role("heading", name="/syntax/").wait_for()
    press(page, "New key")
    dialog = page.get_by_role("dialog")
    for text, syntax in (
        ("[section]\na = 1", "Text"),
        ("[1, 2", "JSON"),
        ("[[servers]]", "Text"),
        ('[["a"', "JSON"),
        ("[2026-01-01] started", "Text"),
    ):
        dialog.get_by_role("textbox", name="Value").fill(text)
        assert dialog.get_by_label("Syntax").input_value() == syntax, text
    press(dialog, "Review")
    save(dialog)


@pytest.mark.in_ci("Search keys-*")
@pytest.mark.parametrize(
    ("box", "stopped", "onward"),
    [
        ("Search keys", "0 keys in the first", "Continue searching"),
        ("Search in values", "Found in 0 values", "Next"),
    ],
)
def test_a_search_of_a_large_folder_can_be_stopped_and_continued(
    tab, client, box, stopped, onward
) -> None:
    if not client.get("/far/needle"):
        client.put_many({f"/far/{n:05}": "" for n in range(25_000)} | {"/far/needle": "needle"})
    page = tab.open("#/keys//far/")
    page.get_by_text("of 25").wait_for()
    page.evaluate(HOLD_REQUESTS)
    page.get_by_label(box).fill("needle")
    page.get_by_role("button", name="Stop").click()
    page.evaluate("release()")
    page.get_by_text(stopped).wait_for()
    page.get_by_role("button", name=onward).click()
    page.get_by_role("link", name="needle").wait_for()
    page.get_by_role("button", name="Stop").wait_for(state="hidden")
    page.get_by_label(box).fill("")


def test_a_folder_opens_again_after_all_keys_were_shown(tab, client):
    client.put_many({"env/a": "1", "other": "2"})
    page = tab.open("#/keys")
    row = page.get_by_role("treeitem", name="env/").locator(".row").first
    for _ in range(2):
        row.click()
        page.get_by_role("heading", name="env/").wait_for()
        page.get_by_role("link", name="All keys").click()
        page.get_by_role("heading", name="All keys").wait_for()
        page.locator(".tree [aria-selected=true]").wait_for(state="detached")


def test_the_chosen_view_stays_when_the_value_changes(tab, client):
    client.put("/viewed", "[1]")
    page = tab.open("#/key//viewed")
    page.get_by_role("tab", name="Hex").click()
    page.get_by_text("5b 31 5d").wait_for()
    client.put("/viewed", "[2]")
    page.get_by_text("5b 32 5d").wait_for()


def test_a_link_that_is_followed_while_its_folder_opens_adds_no_second_row(tab, client):
    client.put_many({"slow/db/host": "h", "other": ""})
    page = tab.open("#/keys")
    reload(page)
    page.get_by_role("treeitem", name="slow/").wait_for()
    held = []
    page.route("**/tree/**", lambda route: held.append(route))  # noqa: PLW0108 - Playwright takes no builtin
    for address, title in (("keys/slow/", "slow/"), ("key/slow/db/host", "slow/db/host")):
        tab.open(f"#/{address}").get_by_role("heading", name=title, exact=True).wait_for()
    page.route("**/tree/**", lambda route: route.continue_())
    for route in held:
        route.continue_()
    page.get_by_role("treeitem", name="host", selected=True).wait_for()
    page.unroute_all()
    assert page.get_by_role("treeitem", name="db/").count() == 1
