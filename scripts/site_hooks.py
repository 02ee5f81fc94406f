"""A hook of mkdocs that shows CHANGELOG.md, which lies outside of `docs/`, as a page."""

from pathlib import Path
from typing import Any

CHANGELOG = Path(__file__).resolve().parent.parent / "CHANGELOG.md"


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    """The changelog in place of docs/changelog.md, with links that start from `docs/`."""
    if page.file.src_uri != "changelog.md":
        return markdown
    return CHANGELOG.read_text().replace("](docs/", "](")
