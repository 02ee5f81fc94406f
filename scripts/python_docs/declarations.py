"""Writes signatures and types as the reference shows them."""

import re
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import griffe

from scripts.python_docs.contents import COMMON_TYPES
from scripts.python_docs.entries import DOTTED_NAME, Entries, definition, is_global

#: The longest signature that stays on one line.
WIDTH = 76
#: A default whose type a reader sees, by that type.
LITERALS = {"bool": r"True|False", "int": r"\d+", "str": r"'.*'", "bytes": r"b'.*'"}


class Declarations:
    """The declarations of one page."""

    def __init__(self, entries: Entries, *, has_common_types: bool) -> None:
        self._entries = entries
        self._common_types = COMMON_TYPES if has_common_types else {}

    def of(self, name: str, source: griffe.Object) -> str:
        """The signatures of a function, or the value of a module's attribute."""
        if isinstance(source, griffe.Function):
            return "\n".join(self._signature(name, each) for each in source.overloads or [source])
        assert isinstance(source, griffe.Attribute)
        return f"{name} = {self.type(source.value, source)}"

    def type(self, written: Any, user: griffe.Object) -> str:
        """An annotation, with public names in place of the source's."""

        def public(name: re.Match[str]) -> str:
            found = definition(name[0], user)
            entry = found and self._entries.get(found.path)
            return entry.name if entry else name[0].removeprefix("builtins.")

        return DOTTED_NAME.sub(public, str(written or "Any"))

    def _signature(self, name: str, source: griffe.Function) -> str:
        if any(each.callable_path == "pytest.fixture" for each in source.decorators):
            assert isinstance(source.returns, griffe.ExprSubscript)
            return f"{source.name}: {source.returns.slice}"
        parts = list(self._parameters(source))
        marks = "".join(f"@{each}\n" for each in source.labels & {"classmethod", "staticmethod"})
        head = f"async {name}(" if "async" in source.labels else f"{name}("
        returns = self.type(source.returns, source)
        tail = ")" if returns == "None" else f") -> {returns}"
        if len(line := head + ", ".join(parts) + tail) <= WIDTH:
            return marks + line
        return marks + "\n".join([head, *(f"    {each}," for each in parts), tail])

    def _parameters(self, source: griffe.Function) -> Iterator[str]:
        kinds, starred = griffe.ParameterKind, False
        for each in source.parameters:
            if each.name in ("self", "cls"):
                continue
            if each.kind is kinds.keyword_only and not starred:
                yield "*"
            starred = each.kind in (kinds.keyword_only, kinds.var_positional)
            yield self._parameter(each, source)

    def _parameter(self, parameter: griffe.Parameter, function: griffe.Function) -> str:
        """A parameter, without a type that its default or the page's introduction tells."""
        name = parameter.name
        kind = self.type(parameter.annotation, function)
        if parameter.kind is griffe.ParameterKind.var_positional:
            return f"*{name}: {kind}"
        if parameter.kind is griffe.ParameterKind.var_keyword:
            return f"**{name}: {kind}"
        written = parameter.default
        if written == "..." and function.parent:  # an overload leaves it to the implementation
            written = function.parent[function.name].parameters[name].default
        common = self._common_types.get(name)
        if written is None:
            return name if kind == common else f"{name}: {kind}"
        value = default(written, function)
        if value == "None":
            is_known = kind == f"{common} | None"
        else:
            is_known = kind == common or bool(re.fullmatch(LITERALS.get(kind, ""), value))
        return f"{name}={value}" if is_known else f"{name}: {kind} = {value}"


def parameter_names(function: griffe.Function) -> list[str]:
    """The names of a method's parameters, with `*` before the keyword-only ones."""
    parameters = list(function.parameters)[1:]
    keywords = [each.name for each in parameters if each.kind is griffe.ParameterKind.keyword_only]
    others = [each.name for each in parameters if each.name not in keywords]
    return [*others, "*", *keywords] if keywords else others


def default(written: object, user: griffe.Object) -> str:
    """A default, with the value in place of a private constant."""
    if isinstance(written, griffe.ExprCall) and written.canonical_name == "field":
        given = {a.name: a.value for a in written.arguments if isinstance(a, griffe.ExprKeyword)}
        written = given.get("default", "...")
    if (found := definition(written, user)) and is_global(found):
        value = imported(found)
        return repr(value) if isinstance(value, str | bytes | float | int) else "..."
    return str(written)


def imported(source: griffe.Object) -> Any:
    """The object of the running code that a definition stands for."""
    return getattr(import_module(source.module.path), source.name)
