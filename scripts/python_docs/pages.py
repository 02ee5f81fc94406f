"""Writes entries as Markdown that reads well in the repository and on the site."""

import re
from collections.abc import Iterator
from dataclasses import fields
from importlib import import_module
from pathlib import Path
from typing import Any

import griffe

from pykvd.client import EtcdError
from pykvd.config.catalog import OPTIONS
from pykvd.config.options import Options
from scripts.cli_docs import NOTES, REFERENCE, prose, table
from scripts.python_docs.contents import PAGES
from scripts.python_docs.entries import (
    DOTTED_NAME,
    ROOT,
    Entries,
    Entry,
    definition,
    description,
    is_global,
    is_shown,
    members,
    type_of,
    types_in,
)

GENERATED = "<!-- Written by `make generate`; do not edit. -->"
#: The longest signature that stays on one line.
WIDTH = 76
#: The parameters of a longer one.
LONG_LIST = re.compile(r"\(\n.*?\n\)", re.DOTALL)
PROTOCOLS = {
    "__await__": "`await`",
    "__enter__": "`with`",
    "__aenter__": "`async with`",
    "__iter__": "`for`",
    "__aiter__": "`async for`",
    "__len__": "`len`",
    "__getitem__": "`[]`",
    "__lt__": "`==`, `!=`, `<`, `>`",
}
_PARTS = re.split(r"^## (.*)", Path(__file__).with_name("notes.md").read_text(), flags=re.MULTILINE)
#: Examples and links to the guides, by the name of their entry.
ENTRY_NOTES = dict(zip(_PARTS[1::2], map(str.strip, _PARTS[2::2]), strict=True))


def pages(entries: Entries) -> dict[Path, str]:
    """Each page with its text."""
    parts = {REFERENCE / name: _Writer(name, entries).page() for name in PAGES}
    parts[ROOT / "docs/examples.md"] = _examples()
    return {
        path: "\n\n".join([GENERATED, *filter(None, paragraphs)]) + "\n"
        for path, paragraphs in parts.items()
    }


class _Writer:
    """Yields the paragraphs of one page."""

    def __init__(self, name: str, entries: Entries) -> None:
        self._name = name
        self._entries = entries

    def page(self) -> Iterator[str]:
        own = [each for each in self._entries.values() if each.page == self._name]
        own.sort(key=lambda each: each.name != "AsyncClient")
        yield f"# {PAGES[self._name].title}"
        yield PAGES[self._name].introduction
        yield "On this page:\n" + ",\n".join(map(self._link, own)) + "."
        for entry in own:
            yield f"## {entry.name}"
            if isinstance(entry.source, griffe.Class):
                yield from self._class(entry, entry.source)
            else:
                yield from self._item(f"{entry.module}.{entry.name}".lstrip("."), entry.source)

    def _class(self, entry: Entry, source: griffe.Class) -> Iterator[str]:
        own, kind = members(entry, self._entries), _imported(source)
        path, constructor = f"{entry.module}.{entry.name}", own.get("__init__")
        is_options = kind.__base__ is Options
        if entry.module and constructor and not is_options and self._can_be_called(constructor):
            yield from self._item(f"class {path}", constructor, description(source))
        else:
            yield entry.module and _code(f"class {path}")
            yield from _docstring(description(source))
        yield self._bases(source)
        # Some classes define the other kind of `with` only to explain the mistake.
        works = [n for n in PROTOCOLS if n in own and own[n].is_function and _is_typed(own[n])]
        yield f"Works with {', '.join(PROTOCOLS[name] for name in works)}." if works else ""
        yield _notes(entry.name)
        if is_options:
            yield table(("option", "type", "default", "meaning"), _options(kind, source))
            return
        if issubclass(kind, EtcdError) and kind is not EtcdError:
            text = f" Text: `{kind.text}`." if "text" in own and kind.text else ""
            yield f"Code: `{kind.default_code.name}`.{text}"
            own = {name: each for name, each in own.items() if name not in vars(EtcdError)}
        yield from self._members(entry, own)

    def _members(self, entry: Entry, own: dict[str, griffe.Object]) -> Iterator[str]:
        for name, member in own.items():
            if not is_shown(path := f"{entry.name}.{name}"):
                continue
            yield f"### {path}"
            if isinstance(member, griffe.Function) and (twin := self._twin(entry, member)):
                yield from self._referral(member, twin)
                yield ENTRY_NOTES.get(path, "")
            else:
                yield from self._item(name, member)
                yield _notes(path)

    def _twin(self, entry: Entry, method: griffe.Function) -> Entry | None:
        """The blocking class or plain queue whose method has the same description."""
        blocking = entry.name.removeprefix("Async")
        others = {each.name: each for each in self._entries.values() if each is not entry}
        names = blocking.replace("Priority", ""), blocking, entry.name.replace("Priority", "")
        for twin in filter(None, map(others.get, names)):
            theirs = members(twin, self._entries).get(method.name)
            if theirs and description(theirs) == description(method):
                return twin
        return None

    def _referral(self, method: griffe.Function, twin: Entry) -> Iterator[str]:
        """Links to the twin for the description, and for a long list of equal parameters."""
        name = method.name
        own = self._declaration(name, method)
        theirs = self._declaration(name, members(twin, self._entries)[name])
        if LONG_LIST.findall(own) == LONG_LIST.findall(theirs) and not method.overloads:
            own = LONG_LIST.sub("(...)", own)
        yield own
        yield f"Like {self._link(twin, name)}."
        kinds = filter(None, (self._entries.get(each.path) for each in types_in(method)))
        links = [self._link(each) for each in kinds if each.page == self._name and each.name in own]
        yield f"See {', '.join(dict.fromkeys(links))}." if links else ""

    def _can_be_called(self, constructor: griffe.Object) -> bool:
        """Whether programs can make all arguments that a constructor requires."""
        assert isinstance(constructor, griffe.Function)
        required = [each.annotation for each in constructor.parameters if each.default is None]
        kinds = [definition(getattr(each, "left", each), constructor) for each in required]
        return all(each is None or each.path in self._entries for each in kinds)

    def _bases(self, source: griffe.Class) -> str:
        shown = [each for each in source.mro() if each.path in self._entries]
        further = {up.path for each in shown for up in each.mro()}
        names = [self._link(self._entries[each.path]) for each in shown if each.path not in further]
        inherited = {up for each in shown for up in _imported(each).__mro__}
        names += [
            f"`{each.__name__}`"
            for each in _imported(source).__mro__
            if each not in {*inherited, object, dict}
            and each.__module__ in ("builtins", "collections.abc")
        ][:1]
        return f"Inherits from {', '.join(names)}." if names else ""

    def _item(self, name: str, source: griffe.Object, summary: str = "") -> Iterator[str]:
        """A function or an attribute."""
        text = description(source)
        yield self._declaration(name, source)
        yield from _docstring(summary)
        yield from _docstring(text)
        words = set(re.findall(r"\w+", text))
        named = [self._entries.get(each.path) for each in types_in(source)]
        named += [e for e in self._entries.values() if e.name in words and _is_error(e.source)]
        if links := dict.fromkeys(self._link(each) for each in named if each):
            yield f"See {', '.join(links)}."

    def _declaration(self, name: str, source: griffe.Object) -> str:
        if isinstance(source, griffe.Function):
            variants = source.overloads or [source]
            return _code("\n".join(self._signature(name, each) for each in variants))
        return _code(self._attribute(name, source)) if isinstance(source, griffe.Attribute) else ""

    def _attribute(self, name: str, source: griffe.Attribute) -> str:
        if is_global(source):
            return f"{name} = {self._type(source.value, source)}"
        has_default = source.value is not None and not source.source.startswith("self.")
        default = f" = {_default(source.value, source)}" if has_default else ""
        kind = type_of(source)
        return f"{name}: {self._type(kind, source)}{default}" if kind else name

    def _signature(self, name: str, source: griffe.Function) -> str:
        if any(each.callable_path == "pytest.fixture" for each in source.decorators):
            assert isinstance(source.returns, griffe.ExprSubscript)
            return f"{source.name}: {source.returns.slice}"
        parts = list(self._parameters(source))
        marks = "".join(f"@{each}\n" for each in source.labels & {"classmethod", "staticmethod"})
        head = f"async {name}(" if "async" in source.labels else f"{name}("
        tail = ")" if source.name == "__init__" else f") -> {self._type(source.returns, source)}"
        if len(line := head + ", ".join(parts) + tail) <= WIDTH:
            return marks + line
        return marks + "\n".join([head, *(f"    {each}," for each in parts), tail])

    def _parameters(self, source: griffe.Function) -> Iterator[str]:
        kinds, starred = griffe.ParameterKind, False
        for each in source.parameters:
            if each.name in ("self", "cls"):
                continue
            text = f"{each.name}: {self._type(each.annotation, source)}"
            if each.kind is kinds.keyword_only and not starred:
                yield "*"
            starred = each.kind in (kinds.keyword_only, kinds.var_positional)
            if each.kind in (kinds.var_positional, kinds.var_keyword):
                yield f"*{text}" if starred else f"**{text}"
            elif each.default is None:
                yield text
            else:
                real = each.default
                if real == "..." and source.parent:  # an overload leaves it to the implementation
                    real = source.parent[source.name].parameters[each.name].default
                yield f"{text} = {_default(real, source)}"

    def _type(self, written: Any, user: griffe.Object) -> str:
        """An annotation, with public names in place of the source's."""

        def public(name: re.Match[str]) -> str:
            found = definition(name[0], user)
            entry = found and self._entries.get(found.path)
            return entry.name if entry else name[0].removeprefix("builtins.")

        return DOTTED_NAME.sub(public, str(written or "Any"))

    def _link(self, entry: Entry, member: str = "") -> str:
        page = "" if entry.page == self._name else entry.page
        name = f"{entry.name}.{member}" if member else entry.name
        return f"[`{name}`]({page}#{entry.name.lower()}{member})"


def _notes(name: str) -> str:
    """An entry's notes; an asyncio entry without its own links to those of its blocking twin."""
    twin = name.removeprefix("Async")
    if name in ENTRY_NOTES or twin not in ENTRY_NOTES:
        return ENTRY_NOTES.get(name, "")
    page = "" if twin == "Transport" else "client.md"
    link = f"[`{twin}`]({page}#{twin.lower().replace('.', '')})"
    example = f"{link} has an example for blocking code." if "```" in ENTRY_NOTES[twin] else ""
    return " ".join(filter(None, [example, *re.findall(r"Guide: .*", ENTRY_NOTES[twin])]))


def _imported(source: griffe.Object) -> Any:
    return getattr(import_module(source.module.path), source.name)


def _is_error(source: griffe.Object) -> bool:
    return source.is_class and issubclass(_imported(source), Exception)


def _is_typed(function: Any) -> bool:
    return function.returns is not None


def _default(written: object, user: griffe.Object) -> str:
    """A default, with the value in place of a private constant."""
    if isinstance(written, griffe.ExprCall) and written.canonical_name == "field":
        given = {a.name: a.value for a in written.arguments if isinstance(a, griffe.ExprKeyword)}
        written = given.get("default", "...")
    if (found := definition(written, user)) and is_global(found):
        value = _imported(found)
        return repr(value) if isinstance(value, str | bytes | float | int) else "..."
    return str(written)


def _code(text: str) -> str:
    # Not `python`: the tests would run the block.
    return f"```py\n{text}\n```"


def _docstring(text: str) -> Iterator[str]:
    for section in griffe.parse_google(griffe.Docstring(text), warnings=False):
        if isinstance(section, griffe.DocstringSectionText):
            yield section.value.replace("```python", "```py")
        elif isinstance(section, griffe.DocstringSectionRaises):
            yield _list("Raises", [(each.annotation, each.description) for each in section.value])
        else:
            title = section.kind.value.capitalize()
            yield _list(title, [(each.name, each.description) for each in section.value])


def _list(title: str, items: list[tuple[Any, str]]) -> str:
    lines = (f"- `{name}`: {' '.join(text.split())}" for name, text in items)
    return "\n".join([f"{title}:\n", *lines])


def _options(kind: type[Options], source: griffe.Class) -> Iterator[tuple[str, ...]]:
    for field in fields(kind):
        option = OPTIONS[field.name.replace("_", "-")]
        written = source[field.name].annotation
        alias: Any = definition(written, source)
        held = alias.value.slice.elements[0] if alias and alias.is_attribute else written
        is_plain = isinstance(option.default, str | int | float | None) or option.default == ()
        default = option.default if is_plain else option.kind.show(option.default)
        types = " or ".join(f"`{each}`" for each in str(held).split(" | "))
        meaning = prose(option.help + NOTES.get(option.flag, ""))
        meaning = re.sub(r"--(\w[\w-]*)", lambda flag: f"`{flag[1].replace('-', '_')}`", meaning)
        yield f"`{field.name}`", types, f"`{default!r}`", meaning


def _examples() -> Iterator[str]:
    yield "# Examples"
    yield "These are the programs in `examples/`. [Embedding](embedding.md) is the guide."
    for file in sorted((ROOT / "examples").glob("*.py")):
        yield f"## {file.name}"
        yield _code(file.read_text().rstrip())
