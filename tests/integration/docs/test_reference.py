"""The Python reference is current, and has every public name that the running code has."""

import inspect
import re
from dataclasses import fields

import pytest

import pykvd
from scripts.python_docs.contents import PAGES
from scripts.python_docs.entries import find_entries, is_shown
from scripts.python_docs.pages import ENTRY_NOTES, pages
from tests.harness.public_names import members_of, public_objects
from tests.integration.docs.samples import ROOT

TEXTS = {name: (ROOT / "docs/reference" / name).read_text() for name in PAGES}
OPTIONS = (ROOT / "docs/reference/flags.md").read_text()
SECTIONS = {
    section.partition("\n")[0]: section.partition("\n\n")[2]
    for text in TEXTS.values()
    for section in re.split(r"\n###? ", text)[1:]
}


def has_member(owner: str, name: str) -> bool:
    """As a heading or an item of a list: there, or at a base or twin that the entry links to."""
    section = SECTIONS[owner]
    if f"`{name}`" in "".join(re.findall("It lacks .*", section)):
        return False
    related = re.findall(r"\[`(\w+)`", "".join(re.findall("(?:Inherits from|^Like) .*", section)))
    is_own = f"{owner}.{name}" in SECTIONS or f"\n- `{name}` (" in section
    is_option = "](flags.md#" in section and f", `{name}: " in OPTIONS
    return is_own or is_option or any(has_member(each, name) for each in related)


def test_the_generated_reference_pages_are_up_to_date() -> None:
    stale = [path.name for path, text in pages(find_entries()).items() if path.read_text() != text]
    assert stale == [], "run `make generate`"


def test_every_public_python_name_is_in_the_api_reference() -> None:
    names = dict(public_objects())
    classes = {kind: name for name, kind in reversed(names.items()) if inspect.isclass(kind)}
    members = {f"{name}.{each}" for kind, name in classes.items() for each in members_of(kind)}
    members |= {f"Config.{each.name}" for each in fields(pykvd.Config)}
    assert {*filter(is_shown, names), *pykvd.client.__all__} - SECTIONS.keys() == set()
    assert [each for each in filter(is_shown, members) if not has_member(*each.split("."))] == []


def test_every_api_reference_entry_has_a_type_and_a_description() -> None:
    """Mend a failure in the source. An alias needs no description."""
    bare = re.compile(r"(```py\n[^`]+```|`(?!\w+ = )[^`]+`)\s*(See \[.*\s*)?\Z")
    assert [name for name, text in SECTIONS.items() if bare.match(text)] == []
    wrong = []
    for owner, text in SECTIONS.items():
        for name, rest in re.findall(r"^- `(\w+)` (\(.*)", text, re.MULTILINE):
            # The description of a class may explain an attribute.
            is_described = "): " in rest or text.count(f"`{name}`") > 1
            if not is_described or rest.startswith("(``"):
                wrong.append(f"{owner}.{name}")
    assert wrong == []


def test_the_api_reference_includes_every_hand_written_example_and_guide_link() -> None:
    assert [name for name, text in ENTRY_NOTES.items() if text not in SECTIONS.get(name, "")] == []


@pytest.mark.parametrize("page", PAGES)
def test_no_api_reference_page_has_two_headings_with_the_same_anchor(page: str) -> None:
    anchors = re.findall(r"^#+ (.*)", TEXTS[page].lower().replace(".", ""), re.MULTILINE)
    assert [each for each in anchors if anchors.count(each) > 1] == []


@pytest.mark.parametrize(
    ("name", "part"),
    [
        ("Client", "timeout=10.0"),
        ("Client", "sync_interval: Duration | None = None"),
        ("Client.range", "[`RangeOptions`](#rangeoptions)"),
        ("Client.mirror", "max_bytes=67108864"),
        ("Client.lock", "lease: Lease | None = None"),
        ("AsyncClient", "Like [`Client`](client.md#client). Coroutines: `close`, "),
        ("AsyncClient.watch", "-> AsyncAwaitableWatch"),
        ("AsyncClient.mirror", "is called on the loop"),
        ("AsyncTerm", "It lacks `sleep`."),
        ("AsyncLease", "- `lost` (`asyncio.Event`)"),
        ("PriorityQueue", "Like [`Queue`](#queue)."),
        ("PriorityQueue.put", "priority: int"),
        ("Lock.acquire", "[`SessionExpired`](errors.md#sessionexpired)"),
        ("Lock", "Guide: [Locks](../coordination.md#locks)"),
        ("TLS", "- `verify` (`bool`, default `True`)"),
        ("DeadlineExceeded", "Code: `DEADLINE_EXCEEDED`."),
        ("AddressOptions", "(flags.md#addresses-and-limits)"),
    ],
)
def test_api_reference_entries_show_types_defaults_and_exceptions(name: str, part: str) -> None:
    assert part in SECTIONS[name]


def test_the_asyncio_page_leaves_out_a_method_that_differs_only_by_await() -> None:
    assert "AsyncClient.get" not in SECTIONS
