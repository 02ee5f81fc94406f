"""Imports for a package that loads its names when they are first used."""

from importlib import import_module


def load(module: str, name: str = "") -> object:
    """Import a module, and return it or its attribute `name`."""
    try:
        found = import_module(module)
    # In a package's `__getattr__`, Python would take an AttributeError for a missing name and drop
    # its text.
    except AttributeError as error:
        raise ImportError(f"cannot import {module}: {error}") from error
    return getattr(found, name) if name else found
