"""Prints the public surface of the pykvd that Python finds, one fact a line.

    python scripts/surface.py tests/data/surface/*.txt > /tmp/new.txt

leaves out the facts in the given files, which gives the record of a release. It runs on every
release, so it finds the parts of a server by their class names. docs/compatibility.md has the
promise; tests/integration/releases/test_surface.py checks it.
"""

import dataclasses
import gc
import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pykvd

MODULES = """
    pykvd pykvd.backup pykvd.embed pykvd.testing.plugin
    pykvd.client pykvd.client.errors pykvd.client.transport pykvd.client.txn pykvd.client.values
    pykvd.client.sync.client pykvd.client.aio.client
    pykvd.config pykvd.config.errors pykvd.config.member pykvd.config.clustering
    pykvd.config.operation pykvd.config.backup pykvd.config.security
    pykvd.embedded.background pykvd.embedded.cluster
""".split()  # noqa: SIM905 - one line for each package
#: Public names of modules that are private otherwise.
NAMES = (
    "pykvd.daemon.sync:open",  # `pykvd.open`, which `__all__` leaves out
    "pykvd.cli:main",
    "pykvd.client.wire.endpoint:Endpoint",
    "pykvd.client.wire.grpcio:GrpcioTransport",
    "pykvd.config.config:Config",
    "pykvd.config.urls:URL",
    "pykvd.logs:open_log",
    "pykvd.embedded.door:ForkedError",
    "pykvd.proxy.grpc:GrpcProxy",
    "pykvd.proxy.upstream:Upstream",
    "pykvd.proxy.forwarding:Forwarder",
)
#: Classes that programs get from the client and never import; in `sync` and in `aio`.
RETURNED = {
    "admin": ("Auth", "Cluster", "Maintenance", "SnapshotReader"),
    "queues": ("Claim",),
    "recipes": ("Claim", "Observer"),  # before 0.7.0 it had the queues
}
SERVER_COMMANDS = ("", "gateway start", "grpc-proxy start")


def surface() -> set[str]:
    """All facts."""
    return {*_python(), *_returned(), *_server_flags(), *_pykvctl(), *_served()}


# Python


def _python() -> Iterator[str]:
    seen: set[type] = set()
    wanted = [(module, "") for module in MODULES] + [tuple(each.split(":")) for each in NAMES]
    for path, only in wanted:
        source = Path(pykvd.__file__).parent.joinpath(*path.split(".")[1:])
        if not (source.with_suffix(".py").exists() or (source / "__init__.py").exists()):
            continue  # of a later release
        module = import_module(path)
        for name in [only] if only else _exports(module):
            yield f"name {path}.{name}"
            value = getattr(module, name)
            if inspect.isfunction(value):
                yield from _signature(f"{path}.{name}", value)
            elif inspect.isclass(value) and value not in seen:
                seen.add(value)
                yield from _members(name, value)


def _returned() -> Iterator[str]:
    for face in ("sync", "aio"):
        for path, names in RETURNED.items():
            if not find_spec(place := f"pykvd.client.{face}.{path}"):
                continue  # of a later release
            module = import_module(place)
            for name in names:
                if hasattr(module, name):
                    yield from _members(name, getattr(module, name))


def _exports(module: Any) -> list[str]:
    if hasattr(module, "__all__"):
        return list(module.__all__)
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and getattr(value, "__module__", "") == module.__name__
    ]


def _members(path: str, kind: type) -> Iterator[str]:
    if ".aio." in kind.__module__ and not path.startswith("Async"):
        path = f"Async{path}"
    ours = [each for each in kind.__mro__ if each.__module__.startswith("pykvd")]
    if issubclass(kind, BaseException):
        yield from (f"base {path} {each.__name__}" for each in kind.__mro__[1:-2])
    for name in {name for each in ours for name in (*vars(each), *_attributes(each))}:
        value = getattr(kind, name, None)
        is_function = inspect.isfunction(value) or inspect.ismethod(value)
        if name.startswith("_") and not (is_function and name in _PROTOCOLS):
            continue
        if name == "__init__" and "runner" in inspect.signature(kind).parameters:
            continue  # only the client makes these objects
        yield f"member {path}.{name}"
        if is_function:
            yield from _signature(f"{path}.{name}", value)


_PROTOCOLS = frozenset(
    f"__{name}__"
    for name in ("init", "enter", "exit", "aenter", "aexit", "iter", "aiter", "len", "getitem")
)


def _attributes(kind: type) -> list[str]:
    """The attributes that the class gives its instances."""
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    constructor = vars(kind).get("__init__")
    if not inspect.isfunction(constructor):
        return []
    return re.findall(r"self\.(\w+)(?::[^=\n]+)? = ", inspect.getsource(constructor))


def _signature(path: str, function: Any) -> Iterator[str]:
    required = []
    for position, each in enumerate(inspect.signature(function).parameters.values()):
        if each.name == "self":
            continue
        if each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD):
            yield f"parameter {path} {'*' if each.kind is each.VAR_POSITIONAL else '**'}"
            continue
        place = f" at {position}" if each.kind <= each.POSITIONAL_OR_KEYWORD else ""
        yield f"parameter {path} {each.name}{place}"
        if each.default is not each.empty:
            yield f"default {path} {each.name} {_text(each.default)}"
        else:
            required.append(each.name)
    yield f"requires {path} {' '.join(required)}".rstrip()


def _text(value: object) -> str:
    """A default as text that is the same in every process and release."""
    if isinstance(value, tuple | frozenset | list):
        return f"[{', '.join(map(_text, value))}]"
    if isinstance(value, pykvd.URL):
        return str(value)
    is_plain = isinstance(value, str | bytes | float | int) or value in (None, ...)
    return repr(value) if is_plain else type(value).__name__


# Command lines


def _server_flags() -> Iterator[str]:
    for command in SERVER_COMMANDS:
        words = [sys.executable, "-m", "pykvd", *command.split(), "--help"]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            name = f"pykvd {command}".rstrip()
            flags = re.findall(r"^\s+(?:-\w, )?(--[\w-]+)", done.stdout, re.MULTILINE)
            yield from (f"flag {name} {flag}" for flag in flags)


def _pykvctl() -> Iterator[str]:
    yield from _options("pykvctl", import_module("pykvctl.options.global_flags").GLOBAL_OPTIONS)
    yield from _commands("pykvctl", import_module("pykvctl.commands").ROOT)


def _commands(path: str, command: Any, inherited: Any = ()) -> Iterator[str]:
    yield f"command {path}"
    if hasattr(command, "names"):
        shared = command.params if " " in path else ()  # the program's are listed once
        for name in command.names():
            yield from _commands(f"{path} {name}", command.load(name), shared)
    else:
        yield from _options(path, [*command.params, *inherited])


def _options(path: str, options: Any) -> Iterator[str]:
    for option in options:
        yield from (f"flag {path} {flag}" for flag in option.opts)
        yield f"default {path} {option.opts[-1]} {_text(option.default)}"


# A running server


def _served() -> Iterator[str]:
    fields = {field.name for field in dataclasses.fields(pykvd.Config)}
    wanted = ("enable_v2", "enable_pprof") if "backup_to" in fields else ("enable_pprof",)
    options: dict[str, Any] = dict.fromkeys(wanted, True)
    config = pykvd.Config(**options, listen_peer_urls=(pykvd.URL.parse("http://127.0.0.1:0"),))
    with TemporaryDirectory() as home, pykvd.serve(config, data_dir=home, port=0) as server:
        url = f"http://{server.endpoint}/metrics"
        with build_opener(ProxyHandler({})).open(url) as answer:
            metrics = re.findall(r"^# TYPE (\S+ \S+)", answer.read().decode(), re.MULTILINE)
        yield from (f"metric {each}" for each in metrics)
        for each in gc.get_objects():
            if type(each).__name__ == "Application":
                yield from (f"route {path}" for path in each._routes)
            elif type(each).__name__ == "Services":
                yield from (f"method {path}" for path in (*each.unary, *each.streams))


if __name__ == "__main__":
    recorded = {line for name in sys.argv[1:] for line in Path(name).read_text().splitlines()}
    print(*sorted(surface() - recorded), sep="\n")
