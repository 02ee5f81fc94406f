"""Writes the pages."""

from scripts.python_docs.entries import find_entries
from scripts.python_docs.pages import pages

for path, text in pages(find_entries()).items():
    path.write_text(text)
