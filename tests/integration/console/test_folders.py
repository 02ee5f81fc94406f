"""The table of a folder, and changes of many keys: rename, copy, upload, export, import."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from pykvd import Client
from pykvd.client import put
from tests.harness import PYKVD, running
from tests.integration.console.browser import console, press, reload
from tests.integration.console.editing import below, export_of, file, finish, review
from tests.integration.pykvctl.runner import run_cli

if TYPE_CHECKING:
    from pathlib import Path

    from playwright.sync_api import Browser

    from tests.integration.console.browser import Console

long = pytest.mark.long

#: Names and values that a careless format would change.
AWKWARD = {
    b"no": b"no",
    b"007": b"007",
    b"1e3": b"1e3",
    b"empty": b"",
    b"lines": b" a\r\n\tb \n\n",
    b"block": b"a: 1\nb: 2\n",
    b"long" * 300: b"~",
    b"m": b"last of the first batch\n\n",
    b"\xff\x00": bytes(range(256)),
    "é\u2028".encode(): "\ufeff\x00\x7f\x85😀".encode(),
}


def fill(client: Client, prefix: str, count: int) -> dict[bytes, bytes]:
    for start in range(0, count, 100):
        numbers = range(start, min(count, start + 100))
        client.txn().then(*[put(f"{prefix}{n:03}", f"value {n}") for n in numbers]).commit()
    return below(client, prefix)


def test_a_folder_is_shown_as_a_paged_searchable_table(tab: Console, client: Client) -> None:
    fill(client, "/table/", 120)
    lease = client.lease(600)
    client.put("/table/000", "value 0", lease=lease)
    page = tab.open("#/keys//table/")
    page.get_by_text("1\u201350 of 120").wait_for()
    cells = page.locator("tbody tr").first.locator("td")
    assert cells.all_inner_texts()[:4] == ["000", "value 0", "7 bytes", f"{lease.id:x}"]
    assert cells.last.locator("time").count() == 1
    for button, shown in (("Next", "51\u2013100"), ("Next", "101\u2013120")):
        press(page, button)
        page.get_by_text(f"{shown} of 120").wait_for()
    assert page.get_by_role("button", name="Next").is_disabled()
    reload(page)
    press(page, "Previous")
    page.get_by_text("51\u2013100 of 120").wait_for()
    assert page.locator("tbody .name").all_inner_texts() == [f"{n:03}" for n in range(50, 100)]
    client.put("/table/060", "written (meanwhile)")
    page.get_by_role("cell", name="written (meanwhile)").wait_for()
    page.get_by_label("Search in values").fill("N (MEAN")
    page.get_by_text("Found in 1 value; searched 1\u2013120 of 120").wait_for()
    assert page.locator("tbody mark").inner_text() == "n (mean"


@long
def test_a_folder_rename_writes_nothing_if_its_keys_changed_after_the_preview(
    tab: Console, client: Client
) -> None:
    fill(client, "/old/", 150)
    lease = client.lease(600)
    client.put("/old/leased", "x", lease=lease)
    client.put("/new/100", "in the way")
    dialog = review(tab, "#/keys//old/", "Rename", "/new/")
    dialog.get_by_text("150 keys will be renamed. 1 key will be overwritten.").wait_for()
    # A new key in the source, a deleted one, and a destination in the last transaction.
    for interfere, count in (
        (lambda: client.put("/old/late", "x"), 151),
        (lambda: client.delete("/old/149"), 152),
        (lambda: client.put("/new/148", "x"), 151),
    ):
        interfere()
        before = below(client, "/old/"), below(client, "/new/")
        stale = dialog.get_by_role("button", name=f"Rename {count} keys").element_handle()
        stale.click()
        stale.wait_for_element_state("hidden")
        dialog.get_by_text("Nothing was written").wait_for()
        assert (below(client, "/old/"), below(client, "/new/")) == before
    finish(dialog, "Rename 151 keys")
    assert (below(client, "/old/"), below(client, "/new/")) == ({}, before[0])
    assert client.get("/new/leased").lease == lease.id


@long
def test_a_folder_rename_stopped_by_a_concurrent_write_can_be_finished_without_loss(
    tab: Console, client: Client
) -> None:
    keys = fill(client, "/half/", 150)
    dialog = review(tab, "#/keys//half/", "Rename", "/whole/")

    def interfere(route: Any) -> None:
        if client.get("/whole/000") and client.get("/half/149").version == 1:
            client.put("/half/149", "newer")
        route.continue_()

    tab.page.route("**/kv/txn", interfere)
    press(dialog, "Rename 150 keys")
    dialog.get_by_text("Stopped after 126 of 150 keys").wait_for()
    tab.page.unroute("**/kv/txn")
    finish(dialog, "Rename 24 keys")
    assert (below(client, "/half/"), below(client, "/whole/")) == ({}, keys | {b"149": b"newer"})


@long
@pytest.mark.parametrize(("folder", "query"), [("/app/db/", ""), ("app:db:", "?sep=:")])
def test_renaming_a_folder_to_a_name_without_a_trailing_separator_appends_the_separator(
    tab: Console, client: Client, folder: str, query: str
) -> None:
    client.put(f"{folder}host", "h")
    name = folder.replace("db", "database")
    finish(review(tab, f"#/keys/{folder}{query}", "Rename", name[:-1]), "Rename 1 key")
    assert below(client, folder[:-3]) == {f"database{folder[-1]}host".encode(): b"h"}


@long
def test_renaming_or_deleting_a_prefix_that_also_matches_sibling_folders_needs_confirmation(
    tab: Console, client: Client
) -> None:
    client.put("/shop-prod/db", "1")
    page, export = tab.page, [file("a.yaml", b"/shop/a: 1")]
    dialog = review(tab, "#/keys//shop", "Rename", "/store")
    dialog.locator("[type=checkbox]:invalid").wait_for()
    finish(dialog, "Cancel")
    for address, wider in (("#/keys", "the whole store"), ("#/keys//shop", "/shop-other/")):
        dialog = review(tab, address, "Import", export)
        press(dialog, "Back")
        dialog.get_by_label("Delete the keys").check()
        press(dialog, "Review")
        assert dialog.get_by_label(wider).and_(page.locator(":invalid")).is_visible()
        finish(dialog, "Cancel")
    press(page, "Delete 1 key …")
    assert dialog.get_by_role("button", name="Delete 1 key").is_disabled()
    dialog.get_by_label("/shop-other/").check()
    finish(dialog, "Delete 1 key")
    assert client.get("/shop-prod/db") is None


@long
def test_a_folder_rename_is_refused_if_a_key_would_be_both_source_and_destination(
    tab: Console, client: Client
) -> None:
    client.put("/self/a", "1")
    client.put("/self/in/a", "2")
    dialog = review(tab, "#/keys//self/", "Rename", "/self/in/")
    dialog.get_by_text("/self/in/a would be both a source and a destination").wait_for()
    finish(dialog, "Cancel")


@long
def test_a_folder_copy_is_split_to_fit_the_servers_txn_and_request_size_limits(
    browser: Browser,
) -> None:
    with (
        running(PYKVD, ["--max-txn-ops=10", "--max-request-bytes=100000"]) as server,
        Client(server.endpoint) as client,
        console(browser, server.url) as tab,
    ):
        for number in range(40):
            client.put(f"/from/{number}", "x" * (60_000 if number > 35 else 1))
        finish(review(tab, "#/keys//from/", "Copy", "/to/"), "Copy 40 keys")
        assert below(client, "/to/") == below(client, "/from/")


@long
def test_a_binary_file_uploaded_as_a_key_and_renamed_downloads_with_the_same_bytes(
    tab: Console, client: Client
) -> None:
    content = bytes(range(256))
    files = [file("a.bin", content), file("b.txt", b"b")]
    finish(review(tab, "#/keys//files/", "Upload", files), "Upload 2 keys")
    finish(review(tab, "#/key//files/b.txt", "Upload", [file("other", b"c")]), "Upload 1 key")
    client.put(b"/files/\xff", "d")
    finish(review(tab, "#/key//files/%FF", "Copy", "/files/\\xfe"), "Copy 1 key")
    finish(review(tab, "#/key//files/a.bin", "Rename", "/files/z"), "Rename 1 key")
    assert below(client, "/files/") == {b"z": content, b"b.txt": b"c", b"\xfe": b"d", b"\xff": b"d"}
    tab.page.get_by_role("heading", name="/files/z").wait_for()
    with tab.page.expect_download() as download:
        press(tab.page, "Download")
    assert (download.value.suggested_filename, download.value.path().read_bytes()) == ("z", content)


def export(tab: Console, prefix: str, extension: str, folder: Path) -> Path:
    page = tab.open(f"#/keys/{prefix}")
    press(page, "Export …")
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Format").select_option(extension)
    with page.expect_download() as download:
        press(dialog, "Export")
    path = folder / download.value.suggested_filename
    download.value.save_as(path)
    return path


@long
@pytest.mark.parametrize("extension", ["json", "yaml", "jsonl"])
def test_export_and_import_preserve_arbitrary_bytes(
    tab: Console, client: Client, tmp_path: Path, extension: str
) -> None:
    prefix = f"/trip-{extension}/"
    for name, value in AWKWARD.items():
        client.put(prefix.encode() + name, value)
    fill(client, prefix + "many/", 200)
    keys = below(client, prefix)
    client.put(prefix + "session", "x", lease=client.lease(600))
    path = export(tab, prefix, extension, tmp_path)
    tab.page.get_by_text("Left out: 1 key with a lease").wait_for()
    for name in AWKWARD:
        client.delete(prefix.encode() + name)
    client.put(prefix + "many/007", "changed")
    client.put(prefix + "extra", "x")
    dialog = review(tab, f"#/keys/{prefix}", "Import", path)
    dialog.get_by_text("10 keys will be created. 1 key will be overwritten.").wait_for()
    press(dialog, "Back")
    dialog.get_by_label("Delete the keys").check()
    press(dialog, "Review")
    dialog.get_by_text("1 key will be deleted").wait_for()
    finish(dialog, "Import 11 keys and delete 1 key")
    assert below(client, prefix) == keys | {b"session": b"x"}


@long
@pytest.mark.parametrize("extension", ["json", "yaml", "jsonl"])
def test_the_console_and_pykvctl_can_import_each_others_exports(
    tab: Console, client: Client, tmp_path: Path, extension: str
) -> None:
    prefix = f"/both-{extension}/"
    environ = {"ETCDCTL_ENDPOINTS": tab.url.split("/")[2]}
    for name, value in AWKWARD.items():
        client.put(prefix.encode() + name, value)
    ours, theirs = export(tab, prefix, extension, tmp_path), tmp_path / f"theirs.{extension}"
    for words in (["del", "--prefix", prefix], ["import", ours], ["export", prefix, theirs]):
        assert run_cli(list(map(str, words)), environ)[2] == 0
    client.delete(prefix, prefix=True)
    finish(review(tab, f"#/keys/{prefix}", "Import", theirs), "Import 10 keys")
    assert below(client, prefix) == AWKWARD


def test_an_import_into_another_folder_asks_which_folder_of_the_file_to_replace(
    tab, client, tmp_path
):
    client.put_many({"/src/db/host": "h", "/src/db/port": "1"})
    path = export(tab, "/src/", "yaml", tmp_path).rename(tmp_path / "src (1).yaml")
    dialog = review(tab, "#/keys//dst/", "Import", path)
    dialog.get_by_text("Choose under From which folder of the file becomes /dst/.").wait_for()
    source = dialog.get_by_role("combobox", name="From")
    assert source.locator("option").all_inner_texts() == ["", "the root", "/", "/src/", "/src/db/"]
    assert source.input_value() == ""
    source.select_option("/src/")
    press(dialog, "Review")
    dialog.get_by_text("first key, /src/db/host, becomes /dst/db/host.").wait_for()
    finish(dialog, "Import 2 keys")
    assert below(client, "/dst/") == below(client, "/src/")


def test_an_import_writes_and_deletes_in_the_folder_that_is_typed(tab, client):
    client.put_many({"/typed/db/host": "old", "/typed/kept": "", "/typed-b/extra": ""})
    dialog = review(tab, "#/keys//typed/", "Import", export_of({"/typed/db/host": "new"}))
    dialog.get_by_text("/typed/db/host, becomes /typed/db/host.").wait_for()
    press(dialog, "Back")
    source = dialog.get_by_role("combobox", name="From")
    assert source.input_value() == "/typed/"
    dialog.get_by_role("textbox", name="To").fill("/typed-b")
    assert source.input_value() == ""
    source.select_option("/typed/db/")
    dialog.get_by_label("Delete the keys").check()
    press(dialog, "Review")
    finish(dialog, "Import 1 key and delete 1 key")
    tab.page.get_by_role("heading", name="/typed-b/").wait_for()
    assert below(client, "/typed") == {b"-b/host": b"new", b"/db/host": b"old", b"/kept": b""}


def test_a_table_whose_last_page_is_emptied_shows_the_page_before(tab, client):
    fill(client, "/shrinks/", 52)
    page = tab.open("#/keys//shrinks/")
    page.get_by_text("1\u201350 of 52").wait_for()
    press(page, "Next")
    page.get_by_text("51\u201352 of 52").wait_for()
    client.delete("/shrinks/05", prefix=True)
    page.get_by_text("1\u201350 of 50").wait_for()
    assert page.locator(".listing tbody tr").count() == 50


@long
def test_a_yaml_import_may_end_with_a_document_separator(tab: Console, client: Client) -> None:
    dialog = review(tab, "#/keys//end/", "Import", [file("a.yaml", b"---\n/end/a: 1\n---\n")])
    finish(dialog, "Import 1 key")
    assert below(client, "/end/") == {b"a": b"1"}


GOOD = b'{"key": "/bad/a", "value": "1"}'


@long
@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.jsonl", GOOD + b'\n\n{"key": ', "a.jsonl, line 3"),
        ("a.jsonl", GOOD + b"\n" + GOOD, "line 2: /bad/a is already in line 1"),
        ("a.jsonl", GOOD + b'\n{"key": "\xe9"}', "line 2: this is not UTF-8"),
        ("a.json", b'{"/bad/a": 1,\n"/x": ""}', "line 2: /x is not below"),
        ("a.json", b'{"/bad/a": 1,\n\n}', "line 3: expected text"),
        ("a.yaml", b"/bad/a: 1\n/bad/b:\n  c: 2\n", "line 2: a value must be text"),
        ("a.yaml", b"# begin of pykvctl export\n/bad/a: 1\n", "line 2: the export is cut off"),
        ("a.yaml", b"/bad/a: 1\n---\n/bad/b: 2\n", "line 3: a second document"),
        ("a.yaml", b"/bad/a: ''  #x\n/bad/b: #ff0000\n", "line 2: # begins a comment"),
        ("a.yaml", b"/bad/a: &x ''\n/bad/c: &y 1\n/bad/b: &word\n", "line 3: & begins an anchor"),
        ("a.yaml", b"# nothing", "a.yaml has no keys"),
    ],
)
def test_importing_a_malformed_file_shows_the_faulty_line_number_and_writes_nothing(
    tab: Console, client: Client, name: str, content: bytes, message: str
) -> None:
    dialog = review(tab, "#/keys//bad/", "Import", [file(name, content)])
    assert message in dialog.get_by_role("alert").inner_text()
    finish(dialog, "Cancel")
    assert below(client, "/bad/") == {}


@long
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_with_windows_encodings_and_line_ends_is_imported(
    tab: Console, client: Client, encoding: str
) -> None:
    text = f"# by hand\r\n/{encoding}/zip: 007\r\n"
    dialog = review(tab, "#/keys", "Import", [file("a.yml", text.encode(encoding))])
    finish(dialog, "Import 1 key")
    assert below(client, f"/{encoding}/") == {b"zip": b"007"}
