"""The public names of the running code, found by import; the reference finds them in the source."""

import dataclasses
import inspect
import re
from collections.abc import Iterator
from importlib import import_module
from pkgutil import resolve_name

from scripts.python_docs.contents import PAGES

#: Classes that programs get from a client and never import, in `sync` and in `aio`.
RETURNED = ("admin.Auth", "admin.Cluster", "admin.Maintenance", "admin.SnapshotReader")
RETURNED += ("queues.Claim", "recipes.Observer")


def public_objects() -> Iterator[tuple[str, object]]:
    """Each public class, function and constant, with the name that the reference gives it."""
    for path in " ".join(page.names for page in PAGES.values()).split():
        found = resolve_name(path)
        if inspect.ismodule(found):
            yield from ((name, getattr(found, name)) for name in _exports(found))
        else:
            yield path.rpartition(".")[2], found
    for face, prefix in (("sync", ""), ("aio", "Async")):
        for module, _, name in (each.partition(".") for each in RETURNED):
            yield prefix + name, getattr(import_module(f"pykvd.client.{face}.{module}"), name)


def members_of(kind: type) -> set[str]:
    """The methods and attributes that pykvd gives a class and its instances."""
    ours = [each for each in kind.__mro__ if each.__module__.startswith("pykvd")]
    return {name for each in ours for name in (*vars(each), *_attributes(each))}


def _exports(module) -> list[str]:
    if hasattr(module, "__all__"):
        return list(module.__all__)
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", "") == module.__name__
    ]


def _attributes(kind: type) -> list[str]:
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    constructor = vars(kind).get("__init__")
    if not inspect.isfunction(constructor):
        return []
    return re.findall(r"self\.(\w+)(?::[^=\n]+)? = ", inspect.getsource(constructor))
