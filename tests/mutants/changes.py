"""The faults that `make mutants` plants in the source.

A fault is a disabled guard, a dropped condition, a moved edge, a dropped `+ 1` or an opposite
function. A module is compiled once with all of its mutants, each behind a switch.
"""

import ast
import copy
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

#: The global of an instrumented module that holds its `Switch`.
SWITCH = "__mutants__"
_EDGES = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
_OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}


@dataclass(frozen=True)
class Mutant:
    path: Path
    line: int
    change: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}  {self.change}"


def variants(node: ast.AST) -> Iterator[ast.expr]:
    """The faulty expressions that may replace `node`."""
    match node:
        case ast.Compare(left, ops, rights):
            for at, op in enumerate(ops):
                if edge := _EDGES.get(type(op)):
                    yield ast.Compare(left, [*ops[:at], edge(), *ops[at + 1 :]], rights)
        case ast.BoolOp(op, values):
            for at in range(len(values)):
                rest = values[:at] + values[at + 1 :]
                yield ast.BoolOp(op, rest) if len(rest) > 1 else rest[0]
        case ast.BinOp(left, ast.Add() | ast.Sub(), ast.Constant(1)):
            yield left
        case ast.Call(ast.Name(name), args, keywords) if name in _OPPOSITES:
            yield ast.Call(ast.Name(_OPPOSITES[name], ast.Load()), args, keywords)


def _has_effects(node: ast.AST) -> bool:
    """Whether evaluating `node` once more could change what a test sees."""
    match node:
        case ast.Call(ast.Name("len" | "isinstance")) | ast.Call(ast.Name("min" | "max"), [_, _]):
            pass
        case ast.Call() | ast.NamedExpr() | ast.Await() | ast.Yield() | ast.YieldFrom():
            return True
        case ast.comprehension() | ast.Starred():  # these may consume an iterator
            return True
    return any(map(_has_effects, ast.iter_child_nodes(node)))


def _is_guard(node: ast.AST) -> bool:
    return isinstance(node, ast.If) and isinstance(node.body[-1], ast.Raise)


class _Planter(ast.NodeTransformer):
    def __init__(self, path: Path, mutants: list[Mutant]) -> None:
        self._path, self._mutants = path, mutants

    def visit(self, node: ast.AST) -> ast.AST:
        if _is_guard(node):
            return self._disable(node)
        if not any(variants(node)):
            return self.generic_visit(node)
        original = copy.deepcopy(node)
        node = self.generic_visit(node)
        for variant in variants(original):
            old, new = ast.unparse(original), ast.unparse(variant)
            differs = "True" if _has_effects(original) else f"({old}) != ({new})"
            is_on = self._switch(original.lineno, f"{old}  ->  {new}", differs)
            node = ast.copy_location(ast.IfExp(is_on, variant, node), original)
        return node

    def _disable(self, guard: ast.If) -> ast.If:
        """Add a mutant that goes on where the guard would raise."""
        change = f"if {ast.unparse(guard.test)}  ->  if False"
        self.generic_visit(guard)
        # The switch comes second, so that only tests in which the guard refuses reach it.
        is_off = ast.UnaryOp(ast.Not(), self._switch(guard.lineno, change, "True"))
        guard.test = ast.copy_location(ast.BoolOp(ast.And(), [guard.test, is_off]), guard.test)
        return guard

    def _switch(self, line: int, change: str, differs: str) -> ast.expr:
        """Number a new mutant; returns the condition that holds while it is switched on."""
        number = len(self._mutants)
        self._mutants.append(Mutant(self._path, line, change))
        text = f"{number} in {SWITCH}.watched and {SWITCH}.reach({number}, lambda: {differs})"
        return ast.increment_lineno(ast.parse(text, mode="eval").body, line - 1)


def _functions(node: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
            yield child
        else:
            yield from _functions(child)


def instrument(path: Path, mutants: list[Mutant]) -> ast.Module:
    """Plant the mutants of a file's functions, and append them to `mutants`, which numbers them."""
    tree, planter = ast.parse(path.read_bytes()), _Planter(path, mutants)
    for function in _functions(tree):
        function.body = [planter.visit(statement) for statement in function.body]
    return ast.fix_missing_locations(tree)
