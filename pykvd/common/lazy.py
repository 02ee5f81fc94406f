"""Imports for a package that loads its names when they are first used."""

import sys
from collections.abc import Callable, Mapping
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


def loader(package: str, homes: Mapping[str, str]) -> Callable[[str], object]:
    """Make the hook (PEP 562) by which a package imports each of its names at its first use.

    `homes` has the names that each module defines, separated by spaces. Hide the hook from type
    checkers, which would otherwise accept any name in the package.
    """
    home_of = {name: module for module, names in homes.items() for name in names.split()}

    def attribute(name: str) -> object:
        if name not in home_of:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        value = load(home_of[name], name)
        setattr(sys.modules[package], name, value)
        return value

    return attribute
