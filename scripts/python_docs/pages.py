"""Writes entries as Markdown that reads well in the repository and on the site."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import is_dataclass
from pathlib import Path

import griffe

from pykvd.client import EtcdError
from pykvd.config.catalog import GROUPS
from pykvd.config.options import Options, options_of
from scripts.cli_docs import GENERATED, REFERENCE
from scripts.python_docs.contents import CALL_PAGES, PAGES
from scripts.python_docs.declarations import Declarations, default, imported, parameter_names
from scripts.python_docs.entries import (
    ROOT,
    Entries,
    Entry,
    definition,
    description,
    is_shown,
    members,
    type_of,
    types_in,
)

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
#: Types that most signatures have. A page links to each once.
FREQUENT = ("Data", "Duration")
#: Descriptions of parameters that add nothing to the table of common arguments.
OBVIOUS = (
    "- `key`: the key.",
    "- `end`: the first key after the range.",
    "- `prefix`: all keys that begin with `key`.",
    "- `revision`: as it was at this revision; 0 for now.",
    "- `prev_kv`: return the previous key and value.",
    "- `timeout`: seconds.",
)
#: What every asyncio declaration or description has in place of the blocking one's words.
ASYNC_WORDS = re.compile(r"\bAsync(?=[A-Z])|\basync ")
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
    """Yields the paragraphs of one page.

    An asyncio class and the priority queue have a *twin*: the blocking class, or the plain queue.
    Their entries have only what differs from it.
    """

    def __init__(self, name: str, entries: Entries) -> None:
        self._name = name
        self._entries = entries
        self._by_name = {each.name: each for each in entries.values()}
        self._errors = [each for each in entries.values() if _is_error(each.source)]
        self._declarations = Declarations(entries, has_common_types=name in CALL_PAGES)
        self._linked_types: set[str] = set()

    def page(self) -> Iterator[str]:
        own = [each for each in self._entries.values() if each.page == self._name]
        own.sort(key=lambda each: each.name != "AsyncClient")
        yield f"# {PAGES[self._name].title}"
        yield PAGES[self._name].introduction
        for entry in own:
            yield f"## {entry.name}"
            if not isinstance(entry.source, griffe.Class):
                yield from self._item(_path(entry), entry.source)
            elif twin := self._twin(entry):
                yield from self._differences(entry, twin)
            else:
                yield from self._class(entry, entry.source)

    def _class(self, entry: Entry, source: griffe.Class) -> Iterator[str]:
        kind = imported(source)
        if kind.__base__ is Options:
            yield _options(entry, kind)
            return
        own = self._shown(entry)
        constructor = self._constructor(entry)
        if constructor and is_dataclass(kind):
            # The list of attributes has the types and defaults.
            yield _code(f"class {_path(entry)}({', '.join(parameter_names(constructor))})")
            yield from self._text(description(source))
        elif constructor:
            yield from self._item(f"class {_path(entry)}", constructor, description(source))
        else:
            # The introduction of a page about one module names that module.
            if entry.module and entry.module != PAGES[self._name].names:
                yield _code(f"class {_path(entry)}")
            yield from self._text(description(source))
        yield " ".join(filter(None, [self._bases(source), self._protocols(entry), _status(kind)]))
        yield ENTRY_NOTES.get(entry.name, "")
        if issubclass(kind, EtcdError) and kind is not EtcdError:
            own = {name: each for name, each in own.items() if name not in vars(EtcdError)}
        yield self._attributes(each for each in own.values() if each.is_attribute)
        for name, member in own.items():
            if member.is_function:
                yield f"### {entry.name}.{name}"
                yield from self._item(name, member)
                yield ENTRY_NOTES.get(f"{entry.name}.{name}", "")

    def _differences(self, entry: Entry, twin: Entry) -> Iterator[str]:
        own = self._shown(entry)
        theirs = self._shown(twin)
        facts = [f"Like {self._link(twin)}."]
        if coroutines := [name for name, each in own.items() if "async" in each.labels]:
            facts.append(f"Coroutines: {_names(coroutines)}.")
        if lacking := [name for name in theirs if name not in own]:
            facts.append(f"It lacks {_names(lacking)}.")
        yield " ".join(facts)
        yield from self._text(description(entry.source), description(twin.source))
        if constructor := self._constructor(entry):
            yield from self._changes(f"class {_path(entry)}", constructor, self._constructor(twin))
        yield ENTRY_NOTES.get(entry.name, "")
        yield self._attributes(
            each
            for name, each in own.items()
            if each.is_attribute and not self._is_same_attribute(each, theirs.get(name))
        )
        for name, member in own.items():
            if member.is_function and (found := [*self._changes(name, member, theirs.get(name))]):
                yield f"### {entry.name}.{name}"
                yield from found

    def _changes(self, name: str, own: griffe.Object, twin: griffe.Object | None) -> Iterator[str]:
        """The signature of a function and the parts of its description, as far as they differ."""
        if twin is None:
            yield from self._item(name, own)
            return
        signature = self._declarations.of(name, own)
        if _gist(signature) != _gist(self._declarations.of(name, twin)):
            yield _code(signature)
        yield from self._text(description(own), description(twin))

    def _is_same_attribute(self, own: griffe.Object, twin: griffe.Object | None) -> bool:
        def gist(each: griffe.Object) -> str:
            return _gist(self._attribute_type(each) + description(each))

        return twin is not None and gist(own) == gist(twin)

    def _twin(self, entry: Entry) -> Entry | None:
        if entry.name.startswith("Async"):
            return self._by_name.get(entry.name.removeprefix("Async"))
        return self._by_name["Queue"] if entry.name == "PriorityQueue" else None

    def _shown(self, entry: Entry) -> dict[str, griffe.Object]:
        found = members(entry, self._entries)
        return {name: each for name, each in found.items() if is_shown(f"{entry.name}.{name}")}

    def _constructor(self, entry: Entry) -> griffe.Function | None:
        """The constructor, if programs can import the class and make all required arguments."""
        found = members(entry, self._entries).get("__init__")
        if not entry.module or not isinstance(found, griffe.Function):
            return None
        required = [each.annotation for each in found.parameters if each.default is None]
        kinds = [definition(getattr(each, "left", each), found) for each in required]
        return found if all(each is None or each.path in self._entries for each in kinds) else None

    def _bases(self, source: griffe.Class) -> str:
        shown = [each for each in source.mro() if each.path in self._entries]
        further = {up.path for each in shown for up in each.mro()}
        names = [self._link(self._entries[each.path]) for each in shown if each.path not in further]
        inherited = {up for each in shown for up in imported(each).__mro__}
        names += [
            f"`{each.__name__}`"
            for each in imported(source).__mro__
            if each not in {*inherited, object, dict}
            and each.__module__ in ("builtins", "collections.abc")
        ][:1]
        return f"Inherits from {', '.join(names)}." if names else ""

    def _protocols(self, entry: Entry) -> str:
        own = members(entry, self._entries)
        # Some classes define the other kind of `with`, untyped, only to explain the mistake.
        works = [text for name, text in PROTOCOLS.items() if getattr(own.get(name), "returns", "")]
        return f"Works with {', '.join(works)}." if works else ""

    def _item(self, name: str, source: griffe.Object, summary: str = "") -> Iterator[str]:
        """A function, or an attribute of a module."""
        yield _code(self._declarations.of(name, source))
        yield from self._text(summary)
        yield from self._text(description(source))
        kinds = [each for each in self._types(source) if each.name not in self._linked_types]
        self._linked_types |= {each.name for each in kinds if each.name in FREQUENT}
        yield f"See {', '.join(map(self._link, kinds))}." if kinds else ""

    def _attributes(self, attributes: Iterable[griffe.Object]) -> str:
        """A list of a class's attributes, whose description above may already explain some."""
        lines = []
        for each in attributes:
            assert isinstance(each, griffe.Attribute)
            kind = f"`{self._attribute_type(each)}`"
            if entries := self._types(each):
                kind = f"[{kind}]({self._target(entries[0])})"
            if each.value is not None and not each.source.startswith("self."):
                kind += f", default `{default(each.value, each)}`"
            text = " ".join(self._with_links(description(each)).split())
            lines.append(f"- `{each.name}` ({kind})" + (text and f": {text}"))
        return "\n".join(lines)

    def _attribute_type(self, attribute: griffe.Object) -> str:
        assert isinstance(attribute, griffe.Attribute)
        kind = type_of(attribute)
        return self._declarations.type(kind, attribute) if kind else ""

    def _types(self, source: griffe.Object) -> list[Entry]:
        """The entries that a signature names, except the class that has it."""
        paths = dict.fromkeys(each.path for each in types_in(source) if each is not source.parent)
        return [self._entries[path] for path in paths if path in self._entries]

    def _text(self, docstring: str, known: str = "") -> Iterator[str]:
        """The paragraphs and lists of a docstring, without those that `known` has too."""
        skipped = {_gist(each) for _, parts in _sections(known) for each in parts}
        for title, parts in _sections(docstring):
            new = [each for each in parts if _gist(each) not in skipped and each not in OBVIOUS]
            if not title:
                yield from map(self._with_links, new)
            elif new:
                yield "\n".join([f"{title}:\n", *map(self._with_links, new)])

    def _with_links(self, text: str) -> str:
        """The text with a link at the first mention of each error."""
        if "```" in text:
            return text
        for error in self._errors:
            mention = rf"`{error.name}`|(?<![\w.`]){error.name}(?![\w`])"
            text = re.sub(mention, self._link(error), text, count=1)
        return text

    def _link(self, entry: Entry) -> str:
        return f"[`{entry.name}`]({self._target(entry)})"

    def _target(self, entry: Entry) -> str:
        page = "" if entry.page == self._name else entry.page
        return f"{page}#{entry.name.lower()}"


def _path(entry: Entry) -> str:
    return f"{entry.module}.{entry.name}".lstrip(".")


def _options(entry: Entry, kind: type[Options]) -> str:
    """A link from a base of `Config` to its options."""
    title = next(name for name, each in GROUPS.items() if each == tuple(options_of(kind)))
    anchor = re.sub(r"[()]", "", title.lower()).replace(" ", "-")
    return f"`{_path(entry)}` has the options under [{title}](flags.md#{anchor})."


def _names(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _gist(text: str) -> str:
    """A text without its layout, and without what always differs under asyncio."""
    plain = re.sub(r"\btask\b", "thread", ASYNC_WORDS.sub("", text))
    plain = re.sub(r"Awaitable\[(\w+)\]", r"\1", plain)
    plain = re.sub(r"-> AwaitableContext\[(.*)\]", r"-> \1", plain)
    return re.sub(r"\s", "", plain).replace(",)", ")")


def _status(kind: type) -> str:
    """The gRPC code of a client's error if its base has another, and its own text."""
    if not issubclass(kind, EtcdError) or kind is EtcdError:
        return ""
    base = next(each for each in kind.__bases__ if issubclass(each, EtcdError))
    facts = []
    if kind.default_code != base.default_code:
        facts.append(f"Code: `{kind.default_code.name}`.")
    if vars(kind).get("text"):
        facts.append(f"Text: `{kind.text}`.")
    return " ".join(facts)


def _is_error(source: griffe.Object) -> bool:
    return source.is_class and issubclass(imported(source), Exception)


def _code(text: str) -> str:
    if "\n" not in text:
        return f"`{text}`"
    # Not `python`: the tests would run the block.
    return f"```py\n{text}\n```"


def _sections(docstring: str) -> Iterator[tuple[str, list[str]]]:
    """Paragraphs without a title, and the items of each list under its title."""
    for section in griffe.parse_google(griffe.Docstring(docstring), warnings=False):
        if isinstance(section, griffe.DocstringSectionText):
            yield "", section.value.replace("```python", "```py").split("\n\n")
            continue
        items = []
        for each in section.value:
            name = each.annotation if isinstance(each, griffe.DocstringRaise) else each.name
            items.append(f"- `{name}`: {' '.join(each.description.split())}")
        yield section.kind.value.capitalize(), items


def _examples() -> Iterator[str]:
    yield "# Examples"
    yield "These are the programs in `examples/`. [Embedding](embedding.md) is the guide."
    for file in sorted((ROOT / "examples").glob("*.py")):
        yield f"## {file.name}"
        yield _code(file.read_text().rstrip())
