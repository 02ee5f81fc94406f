"""A lazy import tells the error that stopped it."""

import importlib
import sys

import pytest

from pykvd.api.v3.tracing import make_provider
from pykvd.config import Config, ConfigError
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.object_store import ObjectStore

#: Packages with a `__getattr__`, a name of each, and the module that defines it.
LAZY = [
    ("pykvd", "serve", "pykvd.embedded.background"),
    ("pykvd.client", "AsyncClient", "pykvd.client.aio.client"),
    ("pykvd.net.transport", "AsyncStream", "pykvd.net.transport.async_streams"),
    ("pykvd.config", "Config", "pykvd.config.config"),
    ("pykvd.raft", "RawNode", "pykvd.raft.raw_node"),
    ("pykvd.store.wal", "Wal", "pykvd.store.wal.log"),
]


def break_import(monkeypatch, module, error):
    class Finder:
        def find_spec(self, name, *_):
            if name == module:
                raise error

    monkeypatch.delitem(sys.modules, module, raising=False)
    monkeypatch.setattr(sys, "meta_path", [Finder(), *sys.meta_path])


@pytest.mark.parametrize("kind", [AttributeError, ImportError, ModuleNotFoundError])
@pytest.mark.parametrize(("package", "name", "home"), LAZY)
def test_a_failed_lazy_import_reports_the_original_error(monkeypatch, package, name, home, kind):
    monkeypatch.delitem(vars(importlib.import_module(package)), name, raising=False)
    break_import(monkeypatch, home, kind("the cause"))
    with pytest.raises(ImportError, match="the cause"):
        exec(f"from {package} import {name}")


@pytest.mark.parametrize("package", [package for package, _, _ in LAZY])
def test_an_unknown_name_of_a_lazy_package_raises_attribute_error(package):
    assert not hasattr(importlib.import_module(package), "unknown")


@pytest.mark.parametrize(
    ("module", "use"),
    [
        ("obstore", lambda: ObjectStore("file:///nowhere")),
        ("opentelemetry", lambda: make_provider(Config())),
    ],
)
def test_a_library_that_fails_to_import_is_reported_with_the_cause(monkeypatch, module, use):
    for name in [name for name in sys.modules if name.startswith(f"{module}.")]:
        monkeypatch.delitem(sys.modules, name)
    break_import(monkeypatch, module, ImportError("the cause"))
    with pytest.raises((ArchiveError, ConfigError), match="the cause"):
        use()
