"""Writes the Python reference from signatures and docstrings, and the page of the examples.

    python -m scripts.python_docs

`contents` says what each page holds, `entries` finds that in the source, and `pages` writes it.
"""
