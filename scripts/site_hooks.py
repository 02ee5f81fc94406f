"""Hooks of mkdocs, for what the site needs and the pages in a checkout do not."""

import re
from pathlib import Path
from typing import Any

CHANGELOG = Path(__file__).resolve().parent.parent / "CHANGELOG.md"
#: The search counts a word in a heading as so many in the text.
HEADING_WEIGHT = 1000
BELOW_THE_GUIDES = ("reference/", "adr/", "architecture.md", "changing.md", "changelog.md")
#: Code blocks and tags match first, so that flags in them are left alone.
FLAG = re.compile(r"<pre\b.*?</pre>|<[^>]*>|(?<![\w-])(--[a-z][\w-]*)", re.DOTALL)


def on_page_markdown(markdown: str, page: Any, **_: object) -> str:
    """Rank the page for searches, and show CHANGELOG.md, which lies outside of `docs/`."""
    if page.file.src_uri == "how-do-i.md":
        page.meta["search"] = {"boost": 2 * HEADING_WEIGHT}
    elif page.file.src_uri.startswith(BELOW_THE_GUIDES):
        page.meta["search"] = {"boost": 1 / HEADING_WEIGHT}
    if page.file.src_uri == "changelog.md":
        return CHANGELOG.read_text().replace("](docs/", "](")
    return markdown


def on_page_content(html: str, **_: object) -> str:
    """Mark flags, which a browser would break after any of their dashes."""
    return FLAG.sub(lambda at: f'<span class="flag">{at[1]}</span>' if at[1] else at[0], html)
