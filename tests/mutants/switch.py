"""Imports instrumented modules, and turns their mutants on."""

import contextlib
from collections.abc import Callable
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path

from tests.mutants.changes import SWITCH, Mutant, instrument


class Switch:
    """A finder for `sys.meta_path`. It changes no file, so subprocesses run the real code."""

    def __init__(self, files: list[Path]) -> None:
        self.mutants: list[Mutant] = []
        self._trees = {path.resolve(): instrument(path, self.mutants) for path in files}
        self._active: int | None = None
        self.watched: set[int] = set()
        """A mutant leaves this set once it could have changed a value."""

    def turn_on(self, number: int) -> None:
        self._active, self.watched = number, {number}

    def reach(self, number: int, differs: Callable[[], bool]) -> bool:
        """Called at the place of a watched mutant; returns whether it is on."""
        if number == self._active:
            return True
        with contextlib.suppress(Exception):  # an error is a difference too
            if not differs():
                return False
        self.watched.discard(number)
        return False

    def find_spec(self, name, path, target=None):
        spec = PathFinder.find_spec(name, path, target)
        tree = spec and spec.origin and self._trees.get(Path(spec.origin).resolve())
        if not tree:
            return None
        spec.loader = _Loader(name, spec.origin, tree, self)
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name, path, tree, switch: Switch) -> None:
        super().__init__(name, path)
        self._tree, self._switch = tree, switch

    def exec_module(self, module) -> None:
        setattr(module, SWITCH, self._switch)
        exec(compile(self._tree, self.path, "exec"), vars(module))
