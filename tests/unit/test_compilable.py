"""What mypyc translates without complaint, but what fails when the compiled code runs."""

import ast
import inspect
import re
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from importlib import import_module
from pathlib import Path
from typing import Protocol, get_type_hints

ROOT = Path(__file__).parents[2]
FILES = [ROOT / name for name in re.findall(r'"(pykvd/.+\.py)"', (ROOT / "setup.py").read_text())]


def module_of(file: Path) -> str:
    return ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def functions(word: str) -> Iterator[tuple[str, list[ast.AST]]]:
    """The name of each compiled function, and all that is in it, from the files with a word."""
    for file in FILES:
        if word not in file.read_text():
            continue
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                yield f"{module_of(file)}.{node.name}", list(ast.walk(node))[1:]


def compiled_classes() -> list[type]:
    return [
        each
        for name in set(map(module_of, FILES))
        for _, each in inspect.getmembers(import_module(name), inspect.isclass)
        if each.__module__ == name and Protocol not in each.__bases__
    ]


def test_field_annotations_of_mypyc_compiled_classes_resolve_at_run_time() -> None:
    """Otherwise importing the compiled module raises KeyError."""
    for each in compiled_classes():
        if is_dataclass(each) or hasattr(each, "_fields"):
            names = {one.name for one in fields(each)} if is_dataclass(each) else set(each._fields)
            assert get_type_hints(each).keys() == names


def test_subclasses_of_mypyc_compiled_classes_are_also_compiled() -> None:
    """Otherwise the compiled wheel raises TypeError, and only when it makes an instance."""
    for file in ROOT.glob("pykvd/**/*.py"):
        if re.search(r"^class \w+\(", file.read_text(), re.MULTILINE):
            import_module(module_of(file))
    derived = {
        child.__module__
        for base in compiled_classes()
        for child in base.__subclasses__()
        if child.__module__.startswith("pykvd.")
    }
    assert "pykvd.net.transport.calls" in derived
    assert derived - set(map(module_of, FILES)) == set()


def test_mypyc_compiled_modules_define_no_nested_async_functions() -> None:
    """Closing one that has finished raises AttributeError."""
    nested = [
        name for name, nodes in functions("async") if ast.AsyncFunctionDef in map(type, nodes)
    ]
    assert nested == []


def test_compiled_functions_use_one_variable_name_per_exception_type() -> None:
    """A variable has the type of its first exception; catching the second raises TypeError."""
    mixed = []
    for name, nodes in functions("except"):
        handlers = [each for each in nodes if isinstance(each, ast.ExceptHandler) and each.name]
        caught = {(each.name, ast.unparse(each.type)) for each in handlers}
        if len(dict(caught)) < len(caught):
            mixed.append(name)
    assert mixed == []


def test_compiled_modules_do_not_use_raise_from_with_a_cause() -> None:
    """The compiled `raise` drops it, and callers read it for the error of the system."""
    with_cause = [
        name
        for name, nodes in functions("raise")
        for each in nodes
        if isinstance(each, ast.Raise) and each.cause and ast.unparse(each.cause) != "None"
    ]
    assert with_cause == []


def test_the_list_of_mypyc_compiled_modules_has_no_duplicates() -> None:
    """Otherwise mypyc refuses the list."""
    assert len(set(FILES)) == len(FILES)
