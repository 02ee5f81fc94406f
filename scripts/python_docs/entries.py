"""Finds the public names in the source, and the types that their signatures lead to."""

import re
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Any, NamedTuple

import griffe

from scripts.python_docs.contents import INTERNAL, PAGES

ROOT = Path(__file__).parents[2]
DOTTED_NAME = re.compile(r"(?<![\w'])[A-Za-z_][\w.]*")


class Entry(NamedTuple):
    """A class, function or constant of the reference."""

    name: str
    page: str
    #: Where programs import it from; empty if they only get it from calls.
    module: str
    source: griffe.Object


#: By the path of the definition.
Entries = dict[str, Entry]


def find_entries() -> Entries:
    """All entries, in the order of their pages."""
    package = griffe.load("pykvd", search_paths=[ROOT], allow_inspection=False)
    entries: Entries = {}

    def add(name: str, page: str, module: str, source: griffe.Object) -> None:
        if page == "client.md" and name.startswith("Async"):
            page = "asyncio.md"
        if is_shown(name):
            entries.setdefault(source.path, Entry(name, page, module, source))

    for page, contents in PAGES.items():
        for path in contents.names.split():
            for each in _exports(package.modules_collection[path]):
                add(each.name, page, each.parent.path, _defined(each))
    done = 0
    while done < len(entries):
        entry = list(entries.values())[done]
        done += 1
        for each in _needed(entry, entries):
            is_twin = each.is_class and ".aio." in each.path and "__await__" not in each.members
            add(f"Async{each.name}" if is_twin else each.name, entry.page, "", each)
    return entries


def is_shown(name: str) -> bool:
    """Whether programs are meant to use a name, such as `open` or `Client.get`."""
    return not name.rpartition(".")[2].startswith("_") and not re.fullmatch(INTERNAL, name)


def members(entry: Entry, entries: Entries) -> dict[str, griffe.Object]:
    """A class's members, with those that it inherits from bases that have no entry."""
    if not isinstance(entry.source, griffe.Class):
        return {}
    bases = entry.source.mro()
    elsewhere = {up.path for base in bases if base.path in entries for up in (base, *base.mro())}
    found: dict[str, griffe.Object] = {}
    for owner in (entry.source, *(base for base in bases if base.path not in elsewhere)):
        for name, member in owner.members.items():
            found.setdefault(name, _defined(member))
    return found


def description(source: griffe.Object) -> str:
    """The docstring, or the `#:` comment above an attribute."""
    if source.docstring or not source.lineno:
        return source.docstring.value if source.docstring else ""
    above = map(str.strip, reversed(source.module.lines[: source.lineno - 1]))
    comment = [line[3:] for line in takewhile(lambda line: line.startswith("#:"), above)]
    return "\n".join(reversed(comment))


def type_of(attribute: griffe.Attribute) -> Any:
    """The annotation, or else the type of the argument, call or literal that is assigned."""
    value, owner = attribute.value, attribute.parent
    if attribute.annotation or not isinstance(owner, griffe.Class):
        return attribute.annotation
    if isinstance(value, griffe.ExprName) and value.name in owner.parameters:
        return owner.parameters[value.name].annotation
    if isinstance(value, griffe.ExprCall) and value.canonical_name[0].isupper():
        return value.function
    if isinstance(value, griffe.ExprCall):
        argument, _, method = str(value.function).partition(".")
        if argument in owner.parameters:
            kind = definition(owner.parameters[argument].annotation, owner)
            return kind[method].returns if kind else None
    return "bool" if value in ("True", "False") else None


def types_in(source: griffe.Object) -> Iterator[griffe.Object]:
    """The definitions in pykvd that a signature names."""
    written = []
    if isinstance(source, griffe.Function):
        written = [*(each.annotation for each in source.parameters), source.returns]
    elif isinstance(source, griffe.Attribute):
        written = [source.value if is_global(source) else type_of(source)]
    names = DOTTED_NAME.findall(" ".join(map(str, written)))
    return filter(None, (definition(name, source) for name in names))


def is_global(source: griffe.Object) -> bool:
    """Whether it belongs to a module, and not to a class."""
    return isinstance(source.parent, griffe.Module)


def definition(name: object, user: griffe.Object) -> griffe.Object | None:
    """What a name in the signature of `user` stands for, if pykvd defines it."""
    try:
        # In the module, because a method such as `list` hides no type.
        found = _defined(user.module[str(name)])
    except (KeyError, ValueError, griffe.AliasResolutionError):
        return None
    return None if found.is_module else found


def _defined(each: griffe.Object | griffe.Alias) -> griffe.Object:
    return each.final_target if isinstance(each, griffe.Alias) else each


def _exports(named: Any) -> list[Any]:
    if not named.is_module:
        return [named]
    if named.exports:
        return [named[name] for name in sorted(named.exports)]
    own = [each for each in named.members.values() if not each.is_alias]
    return [each for each in own if not each.is_attribute]


def _needed(entry: Entry, entries: Entries) -> Iterator[griffe.Object]:
    """The aliases and clients' classes in an entry's signatures; the server's are private."""
    shown = [m for name, m in members(entry, entries).items() if is_shown(f"{entry.name}.{name}")]
    for source in (entry.source, *shown):
        for each in types_in(source):
            # flags.md spells out the aliases of `config`.
            is_named_type = each.is_attribute and not each.path.startswith("pykvd.config.")
            if is_named_type or each.path.startswith(("pykvd.client.", "pykvd.daemon.")):
                yield each
