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
#: To keep a test's mocks from the server, it gets private copies of the standard modules in
#: `_COPIED`. These modules define some of their functions, and so are copied too.
_COPIED_TOO = ("genericpath", "posixpath", "pathlib._abc", "pathlib._local")
_SHIELDED = (*preloading.PACKAGES, "config.paths", "embedded", "testing.plugin")
#: Modules that are deliberately left open to a test's mocks: `pem`, because clients read their
#: certificates with it too, and the auth `options`, because PyJWT checks their tokens by the test's
#: possibly mocked time.
_EXPOSED = ("pykvd.common.certificates.pem", "pykvd.store.auth.options")
#: The server's modules get their own `open`. It is wrapped, because pyfakefs would recognise and
#: replace the built-in function.
_OPEN = {"open": partial(io.open)}


@cache
def shield_servers() -> None:
    """Keep tests' later mocks, as of `os` or `time`, from affecting this process's servers."""
    for name in (
        "testing.marker",
        "embedded.advancing",
        "embedded.thread_transport",
        "client.sync",
    ):
        import_module(f"pykvd.{name}")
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
    """Return a private copy of a global in a server's module, so that tests' mocks miss it."""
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
        # Change this path object's class to one that mocks cannot reach, instead of replacing the
        # object: a function may also hold it as an argument's default.
        value.__class__ = _subclass(PosixPath)
    return value


_namespaces: dict[str, SimpleNamespace] = {}


def _namespace(name: str) -> SimpleNamespace:
    if name not in _namespaces:
        # Register the module's copy before filling it: the copied modules import each other, which
        # would otherwise recurse for ever.
        _namespaces[name] = SimpleNamespace()
        _fill(vars(_namespaces[name]), vars(sys.modules[name]))
    return _namespaces[name]


@cache
def _subclass(kind: type) -> type:
    return type(kind.__name__, (kind,), {"__slots__": (), **_methods(kind)})


def _methods(kind: type) -> dict[str, Any]:
    found = getmembers_static(kind, lambda each: isinstance(each, FunctionType | classmethod))
    return {name: _copy(each) for name, each in found}
