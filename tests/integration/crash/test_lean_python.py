"""A Python without its optional modules, and libraries without their C extensions."""

import bz2
import gzip
import lzma
import subprocess
import sys
from dataclasses import replace

import pytest

from pykvd.common.optional import import_zstd
from tests.harness.server import PYKVD, running

MISSING = (
    *("_bz2", "_ctypes", "_curses", "_decimal", "_lzma", "_sqlite3", "_uuid", "_zstd", "readline"),
    *("backports.zstd", "google._upb", "google_crc32c._crc32c", "yaml._yaml", "zoneinfo"),
)


def python(code, missing=MISSING):
    return sys.executable, "-c", f"import sys; sys.modules.update(dict.fromkeys({missing})); {code}"


@pytest.fixture(scope="module")
def server():
    with running(replace(PYKVD, command=python("import pykvd.__main__"))) as started:
        yield started


@pytest.fixture
def pykvctl(server, tmp_path):
    def run(*words, status=0):
        command = [*python("import pykvctl.__main__"), f"--endpoints={server.url}", *words]
        ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert (ended.returncode, "Traceback" in ended.stderr) == (status, False), ended.stderr
        return ended.stderr if status else ended.stdout

    return run


def test_a_member_without_c_extensions_serves_and_logs_each_slow_fallback_once(server, pykvctl):
    pykvctl("put", "key", "value")
    assert "value" in pykvctl("export", "key")
    assert len(server.log(slowness=True)) == len(server.log_text().splitlines())
    for library in ("google-crc32c", "protobuf"):
        (line,) = (each for each in server.log() if library in each["msg"])
        assert line["advice"].endswith(f"--only-binary :all: {library}")


def test_worker_processes_do_not_repeat_the_missing_c_extension_warning(tmp_path, monkeypatch):
    code = "import sys; sys.modules['google_crc32c._crc32c'] = None"
    (tmp_path / "sitecustomize.py").write_text(code)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    with running(
        replace(PYKVD, command=python("import pykvd.__main__")), ["--workers=1"]
    ) as member:
        assert sum("crc32c" in line for line in member.log_text().splitlines()) == 1


def test_all_modules_except_salvage_and_settings_import_without_optional_python_modules():
    code = """import pkgutil, pykvd, pykvctl
with_pydantic = ("settings.fields", "settings.live", "settings.model")
for package in (pykvd, pykvctl):
    for each in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not each.name.endswith(("__main__", "salvage", *with_pydantic)):
            __import__(each.name)
pykvd.client.TLS().context"""
    ended = subprocess.run(python(code), capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr


def test_only_commands_that_need_a_missing_python_module_fail_and_name_it(pykvctl, tmp_path):
    pykvctl("snapshot", "save", "plain")
    content = (tmp_path / "plain").read_bytes()
    (tmp_path / "packed").write_bytes(gzip.compress(content))
    pykvctl("snapshot", "restore", "packed")
    for name, module in {"bz2": bz2, "lzma": lzma, "zstd": import_zstd()}.items():
        (tmp_path / "packed").write_bytes(module.compress(content))
        error = pykvctl("snapshot", "status", "packed", status=1)
        assert f"this Python has no {name}: " in error
        assert "or unpack the file first" in error
    (tmp_path / "keys.yaml").write_text("a: b\n")
    for words in (("snapshot", "salvage", "plain", "saved"), ("import", "keys.yaml")):
        assert "no sqlite3: use one that was built with libsqlite3-dev" in pykvctl(*words, status=1)


@pytest.mark.parametrize("module", ["_ssl", "zlib"])
def test_a_member_exits_with_a_plain_error_if_python_lacks_ssl_or_zlib(module, tmp_path):
    urls = ("--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls")
    command = [
        *python("import pykvd.__main__", (module,)),
        *(f"{each}=unix://s:1" for each in urls),
    ]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (ended.returncode, "Traceback" in ended.stderr) == (1, False), ended.stderr
    assert f"this Python has no {module.lstrip('_')}: use one" in ended.stderr


def test_a_configuration_file_is_read_without_libyaml(tmp_path):
    (tmp_path / "pykvd.yml").write_text("name: lean")
    code = "import pykvd; print(pykvd.Config.from_file('pykvd.yml').name)"
    assert subprocess.check_output(python(code), cwd=tmp_path, text=True) == "lean\n"
