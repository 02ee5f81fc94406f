"""Imports for a package that loads its names when they are first used."""

from importlib import import_module
from importlib.util import find_spec


def is_installed(module: str) -> bool:
    """Return whether the subpackage of `pykvd` that has `module` is installed.

    The distribution pykvd-client lacks the server's subpackages.
    """
    return find_spec(".".join(module.split(".")[:2])) is not None


def require_installed(module: str, feature: str) -> None:
    """Raise ModuleNotFoundError, with advice, if the module that a `feature` needs is missing."""
    if not is_installed(module):
        # Imported late, because only this error needs these modules.
        from pykvd.common import hints, platforms  # noqa: PLC0415

        platforms.require_unix(feature)
        text = f"{feature} is not part of pykvd-client: {hints.REPLACE_CLIENT}"
        raise ModuleNotFoundError(text, name=module)


def load(module: str, name: str = "") -> object:
    """Import a module, and return it or its attribute `name`."""
    try:
        found = import_module(module)
    # In a package's `__getattr__`, Python would take an AttributeError for a missing name and drop
    # its text.
    except AttributeError as error:
        raise ImportError(f"cannot import {module}: {error}") from error
    return getattr(found, name) if name else found
