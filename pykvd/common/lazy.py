"""Imports for a package's `__getattr__`."""

from importlib import import_module


def load(module: str, name: str = "") -> object:
    """A module, or a name in it."""
    try:
        found = import_module(module)
    except AttributeError as error:  # Python would take it for a missing name, and drop its text
        raise ImportError(f"cannot import {module}: {error}") from error
    return getattr(found, name) if name else found
