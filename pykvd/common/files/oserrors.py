"""Formats errors of the operating system as Go's programs do."""

from __future__ import annotations


def reason(error: OSError) -> str:
    """The system's text in lower case; other texts unchanged."""
    return error.strerror.lower() if error.strerror else str(error)


def opening(error: OSError) -> str:
    """The file that cannot be opened, and why; only the reason if the error names no file."""
    return f"open {error.filename}: {reason(error)}" if error.filename else reason(error)
