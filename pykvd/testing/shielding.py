"""Keeps what tests patch (files, sleeps, clocks) from the servers that run in their process.

A mock changes a module of the standard library, and pyfakefs changes every reference to one. So the
server's modules get copies that neither finds, and none is left to be imported during a test.
"""

import io
import sys
from functools import cache, partial
from importlib import import_module
from inspect import getmembers_static, isfunction, ismodule
from pathlib import Path, PosixPath
from tempfile import TemporaryDirectory
from types import FunctionType, SimpleNamespace
from typing import Any

from pykvd.common.files.pinned_paths import PinnedPath
from pykvd.daemon import preloading

_COPIED = ("asyncio", "fcntl", "io", "os", "pathlib", "shutil", "tempfile", "time")
#: Further modules of which the server gets copies that mocks cannot reach, because they define
#: functions of those in `_COPIED`.
_COPIED_TOO = ("genericpath", "posixpath", "pathlib._abc", "pathlib._local")
_SHIELDED = (*preloading.PACKAGES, "config.paths", "embedded", "testing.plugin")
#: Modules that are not shielded from a test's mocks: clients read certificates with `pem`, and
#: PyJWT checks the tokens of `options` by the test's time.
_EXPOSED = ("pykvd.common.certificates.pem", "pykvd.store.auth.options")
#: The server's modules get their own `open`. It is wrapped, because pyfakefs would recognise and
#: replace the built-in function.
_OPEN = {"open": partial(io.open)}


@cache
def shield_servers() -> None:
    """Shield all servers of this process from later patches."""
    for name in ("pykvd.testing.marker", "pykvd.embedded.thread_transport", "pykvd.client.sync"):
        import_module(name)
    preloading.load()
    prefixes = ("lmdb.", *(f"pykvd.{each}" for each in _SHIELDED))
    for name, module in sys.modules.copy().items():
        if name.startswith(prefixes) and name not in _EXPOSED:
            _fill(vars(module), vars(module))
    for name, method in _methods(PinnedPath).items():
        setattr(PinnedPath, name, method)


def _fill(target: dict[str, Any], source: dict[str, Any]) -> None:
    target.update(_OPEN | {name: _copy(value) for name, value in source.items()})


def _copy(value: Any) -> Any:
    """The replacement for one global of a server's module: a copy that no mock will find."""
    if ismodule(value) and value.__name__ in _COPIED + _COPIED_TOO:
        return _namespace(value.__name__)
    if isfunction(value) and (home := value.__globals__["__name__"]) in _COPIED + _COPIED_TOO:
        scope = vars(_namespace(home))
        defaults = tuple(map(_copy, value.__defaults__ or ()))
        copy = FunctionType(value.__code__, scope, None, defaults, value.__closure__)
        copy.__kwdefaults__ = value.__kwdefaults__
        return copy
    if isinstance(value, classmethod):
        return classmethod(_copy(value.__func__))
    if value is Path or value is TemporaryDirectory:
        return _subclass(PosixPath if value is Path else value)
    if type(value) is PosixPath:
        # Change the path's class in place, because the same object may be the default of an
        # argument.
        value.__class__ = _subclass(PosixPath)
    return value


_namespaces: dict[str, SimpleNamespace] = {}


def _namespace(name: str) -> SimpleNamespace:
    if name not in _namespaces:
        # Register the namespace before it is filled, because the copied modules import each other.
        _namespaces[name] = SimpleNamespace()
        _fill(vars(_namespaces[name]), vars(sys.modules[name]))
    return _namespaces[name]


@cache
def _subclass(kind: type) -> type:
    return type(kind.__name__, (kind,), {"__slots__": (), **_methods(kind)})


def _methods(kind: type) -> dict[str, Any]:
    found = getmembers_static(kind, lambda each: isinstance(each, FunctionType | classmethod))
    return {name: _copy(each) for name, each in found}
