"""What `make dist` builds is whole, and runs where nothing else of the project is.

`make dist` runs these tests, `make test` does not.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from email.parser import Parser
from pathlib import Path

import click
import google.protobuf
import pytest
import webencodings

import pykvd
from pykvd.common.version import VERSION
from tests.harness.tarballs import unpack
from tests.integration.packaging.conftest import build

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[3]

SESSION = """
import asyncio, pathlib, sys
import pykvd, pykvctl

for package in (pykvd, pykvctl):
    assert pathlib.Path(package.__file__).is_relative_to(sys.prefix), package
with pykvd.serve() as server, server.client() as client, pykvd.Client(server.endpoint) as wire:
    client.put("k", "v")
    print(wire.get("k").value)

async def main():
    async with pykvd.Server(port=None) as server, server.client() as client:
        await client.put("k", "v")
        print((await client.get("k")).value)

asyncio.run(main())
"""

TEST = """
def test_of_an_application(pykvd_server, etcd_client):
    assert etcd_client.put("k", "v").revision == 2
"""


def run(*command: object, directory: Path) -> str:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(
        [str(word) for word in command],
        check=False,
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=100,
        env=environment,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def package_files() -> set[str]:
    """What the packages hold in the checkout, as git knows it."""
    listed = run("git", "ls-files", "pykvd", "pykvctl", directory=ROOT).split()
    return {name for name in listed if (ROOT / name).is_file()}


def test_the_wheel_holds_the_packages_and_nothing_else(wheel: Path) -> None:
    names = set(zipfile.ZipFile(wheel).namelist())
    metadata = {name for name in names if name.startswith(f"pykvd-{VERSION}.dist-info/")}
    assert names - metadata == package_files()
    assert "pykvd/py.typed" in names
    assert {name for name in names if name.endswith("_pb2.py")} == {
        name.removesuffix("i") for name in names if name.endswith("_pb2.pyi")
    }


def test_the_wheel_metadata_declares_commands_pytest_plugin_and_extras(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        info = f"pykvd-{VERSION}.dist-info"
        entry_points = archive.read(f"{info}/entry_points.txt").decode()
        metadata = Parser().parsestr(archive.read(f"{info}/METADATA").decode())
    assert "pykvd = pykvd.cli:main" in entry_points
    assert "pykvctl = pykvctl.cli:main" in entry_points
    assert "[pytest11]\npykvd = pykvd.testing.plugin" in entry_points
    assert metadata["Version"] == VERSION == pykvd.__version__
    assert metadata["License-Expression"] == "Apache-2.0"
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert set(metadata.get_all("Provides-Extra", [])) == set(project["optional-dependencies"])


def check_for_an_index(wheel: Path) -> None:
    """A package index can find the package, and shows no link that leads nowhere."""
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (each for each in archive.namelist() if each.endswith("/METADATA"))
        metadata = Parser().parsestr(archive.read(name).decode())
    assert "etcd" in metadata.get("Keywords", "").split(",")
    assert "Typing :: Typed" in metadata.get_all("Classifier", [])
    assert metadata["Description-Content-Type"] == "text/markdown"
    assert metadata.get_payload().startswith(f"# {metadata['Name']}\n")
    assert re.findall(r"\]\((?!https://).*", metadata.get_payload()) == []


def test_the_wheel_passes_the_checks_for_upload_to_a_package_index(wheel: Path) -> None:
    check_for_an_index(wheel)


def test_the_source_distribution_contains_the_packages_readme_and_license(sdist: Path) -> None:
    with tarfile.open(sdist) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert package_files() | {"README.md", "LICENSE", "pyproject.toml"} <= names


def test_a_script_can_put_and_get_with_the_installed_package_without_warnings(
    programs: Path, tmp_path: Path
) -> None:
    printed = run(programs / "python", "-W", "error", "-c", SESSION, directory=tmp_path)
    assert printed == "b'v'\nb'v'\n"


def test_the_client_only_wheel_can_put_and_get_with_only_its_two_dependencies(
    tmp_path: Path, tmp_path_factory
) -> None:
    """The wheel from the sdist of packaging/client, beside nothing but what it depends on."""
    for name in ("pykvd", "pykvctl"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__"))
    source = shutil.copytree(ROOT / "packaging" / "client", tmp_path / "packaging" / "client")
    checkout = set(tmp_path.rglob("*"))
    out = tmp_path_factory.mktemp("client")
    unpack(build("sdist", source, out / "sdist"), out)
    wheel = build("wheel", out / f"pykvd_client-{VERSION}", out / "wheel")
    check_for_an_index(wheel)
    with zipfile.ZipFile(build("wheel", source, out / "direct")) as archive:
        names = set(archive.namelist())
    assert set(tmp_path.rglob("*")) == checkout
    site = tmp_path / "site"
    with zipfile.ZipFile(wheel) as archive:
        assert set(archive.namelist()) == names
        archive.extractall(site)
    metadata = next(site.glob("*.dist-info/METADATA")).read_text()
    assert re.findall(r"(?m)^Requires-Dist: (\w+)[^;\n]*$", metadata) == [
        "protobuf",
        "webencodings",
    ]
    (site / "google").symlink_to(Path(google.protobuf.__file__).parents[1])
    (site / "webencodings").symlink_to(Path(webencodings.__file__).parent)
    program = f"""
import sys
sys.path.insert(0, {str(site)!r})
import pykvd
from pykvd.common.certificates import pem
assert pem.read_file(pykvd.__file__)
with pykvd.Client(sys.argv[1]) as client:
    client.put("k", "v")
    print(client.get("k").value, pykvd.__file__)
"""
    with pykvd.serve() as server:
        # Without site-packages: what is not in the wheel is missing.
        said = run(sys.executable, "-I", "-S", "-c", program, server.endpoint, directory=tmp_path)
    assert said == f"b'v' {site}/pykvd/__init__.py\n"
    program = f"import sys; sys.path.insert(0, {str(site)!r}); import pykvctl.__main__"
    version = [sys.executable, "-I", "-S", "-c", program, "version"]
    bare = subprocess.run(version, capture_output=True, text=True, check=False)
    assert (bare.returncode, bare.stderr) == (
        1,
        (
            "Error: No module named 'click': in a checkout of pykvd, run "
            '`pip install "./packaging/client[pykvctl]"`\n'
        ),
    )
    (site / "click").symlink_to(Path(click.__file__).parent)
    said = run(*version, directory=tmp_path)
    assert said.startswith("pykvctl version: ")
    program = f"""
import pydoc, sys
sys.path.insert(0, {str(site)!r})
import pykvd
pydoc.render_doc(pykvd)
try:
    from pykvd import serve
except ImportError as error:
    print(error)
"""
    said = run(sys.executable, "-I", "-S", "-c", program, directory=tmp_path)
    assert said == (
        "pykvd.serve is not part of pykvd-client: uninstall that, and run `pip install .` in a "
        "checkout of pykvd (the pykvd on PyPI is an unrelated package)\n"
    )


def test_the_installed_pykvd_and_pykvctl_executables_run(programs: Path, tmp_path: Path) -> None:
    said = run(programs / "pykvd", "--version", directory=tmp_path)
    assert said.startswith(f"pykvd Version: {VERSION}\n")
    with pykvd.serve() as server:
        put = ("--endpoints", server.endpoint, "put", "k", "v")
        assert run(programs / "pykvctl", *put, directory=tmp_path) == "OK\n"


def test_pytest_finds_the_plugin(programs: Path, tmp_path: Path) -> None:
    (tmp_path / "test_application.py").write_text(TEST)
    said = run(programs / "python", "-m", "pytest", "-q", tmp_path, directory=tmp_path)
    assert "1 passed" in said
