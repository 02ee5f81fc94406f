"""Links lead somewhere, also in a checkout, and the messages that the manual explains exist."""

import re
from pathlib import Path

from tests.integration.docs.samples import PAGES, ROOT

LINK = re.compile(r"\]\((?!\w+://)([^)#]*)(?:#([^)]+))?\)")
#: A renamed heading keeps its old anchor, for links from elsewhere.
OLD_ANCHOR = re.compile(r'<a id="([^"]+)"></a>')
SOURCES = [
    file
    for folder in ("pykvd", "pykvctl", "deploy", "scripts")
    for file in (ROOT / folder).rglob("*")
    if file.suffix in {".py", ".yaml", ".yml", ".service", ".conf", ".sh"}
]


def anchors(page: Path) -> set[str]:
    text = page.read_text()
    headings = re.findall(r"^#+ (.*)", OLD_ANCHOR.sub("", text), re.MULTILINE)
    slugs = {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}
    return slugs | set(OLD_ANCHOR.findall(text))


def exists(target: Path, anchor: str) -> bool:
    return target.exists() and (not anchor or anchor in anchors(target))


def test_all_links_in_the_manual_lead_to_existing_files_and_anchors() -> None:
    broken = [
        (page.name, path, anchor)
        for page in {*PAGES, *ROOT.glob("*.md")}
        for path, anchor in LINK.findall(page.read_text())
        if not exists(page.parent / path if path else page, anchor)
    ]
    assert broken == []


def linked_by(*pages: Path) -> set[Path]:
    return {page.parent / path for page in pages for path, _ in LINK.findall(page.read_text())}


def test_the_index_links_to_every_guide_and_a_guide_to_every_page_of_the_reference() -> None:
    docs = ROOT / "docs"
    guides = set(docs.glob("*.md"))
    assert guides - linked_by(docs / "index.md") == {docs / "index.md"}
    assert set(docs.glob("reference/*.md")) - linked_by(*guides) == set()


def test_manual_pages_and_anchors_named_in_the_source_exist() -> None:
    named = {
        found
        for file in SOURCES
        for found in re.findall(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?", file.read_text())
    }
    assert named
    assert [each for each in named if not exists(ROOT / each[0], each[1])] == []


def test_every_message_quoted_in_the_troubleshooting_pages_exists_in_the_source() -> None:
    # Adjacent string literals are one text.
    source = re.sub(r'"\s+f?"', "", "".join(file.read_text() for file in SOURCES))
    names = "troubleshooting.md", "reference/member-messages.md"
    page = "".join((ROOT / "docs" / name).read_text() for name in names)
    quoted = re.findall(r"`([^`]+)`", "".join(re.findall(r"^\| (`[^|]+)\|", page, re.MULTILINE)))
    assert len(quoted) > 40
    assert [part for each in quoted for part in each.split(" ... ") if part not in source] == []


def test_no_documented_command_installs_pykvd_by_name_from_pypi() -> None:
    """On PyPI, `pykvd` is an unrelated package."""
    by_name = re.compile(r"""\b(?:(?:pip[x3]?|uv tool) install|uv add|uvx)(?: -\S+)* ['"]?pykv""")
    files = {*PAGES, *SOURCES, *ROOT.glob("*.md"), ROOT / "packaging/client/README.md"}
    assert [file for file in files if by_name.search(file.read_text())] == []


def test_architecture_and_contributor_docs_name_only_python_files_that_exist() -> None:
    files = [
        str(each)
        for top in ("pykvd", "pykvctl", "scripts", "tests")
        for each in (ROOT / top).rglob("*.py")
    ]
    files.append(str(ROOT / "setup.py"))
    pages = (
        "architecture.md",
        "changing.md",
        "adr/0023-tricks-that-stay.md",
        "adr/0024-four-races.md",
    )
    text = "".join((ROOT / "docs" / page).read_text() for page in pages)
    named = set(re.findall(r"`([\w/]+\.py)`", text))
    assert len(named) > 100
    assert [name for name in named if not any(x.endswith(f"/{name}") for x in files)] == []
