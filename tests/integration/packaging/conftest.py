"""The distributions of this checkout, built once, and an environment that holds only the wheel.

Nothing is downloaded: setuptools is here, and the packages that pykvd needs are lent to the new
environment by a path file, which does not lend what is installed from a checkout.
"""

import shutil
import subprocess
import sys
import venv
from importlib.metadata import Distribution, distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.harness.tarballs import unpack

ROOT = Path(__file__).resolve().parents[3]
PACKAGES = Path(pytest.__file__).parents[1]
BUILD = """
import importlib, os, pathlib, sys, tomllib
system = tomllib.loads(pathlib.Path("pyproject.toml").read_text())["build-system"]
sys.path[:0] = map(os.path.abspath, system.get("backend-path", []))
print(importlib.import_module(system["build-backend"]).{}(sys.argv[1]))
"""


def build(what: str, source: Path, out: Path) -> Path:
    """Have the backend make an sdist or a wheel of a source directory."""
    out.mkdir()
    done = subprocess.run(
        [sys.executable, "-B", "-c", BUILD.format(f"build_{what}"), str(out)],
        check=False,
        cwd=source,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    return out / done.stdout.splitlines()[-1]


@pytest.fixture(scope="session")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source distribution, of what git knows and nothing that lies about."""
    home = tmp_path_factory.mktemp("sdist")
    listed = subprocess.run(["git", "ls-files", "-z"], check=True, cwd=ROOT, capture_output=True)
    for name in filter(None, listed.stdout.decode().split("\0")):
        if (ROOT / name).is_file():
            (home / "source" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, home / "source" / name)
    return build("sdist", home / "source", home / "out")


@pytest.fixture(scope="session")
def wheel(sdist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel, made from the source distribution as an installer would."""
    home = tmp_path_factory.mktemp("wheel")
    unpack(sdist, home)
    (source,) = home.iterdir()
    return build("wheel", source, home / "out")


@pytest.fixture(scope="session")
def programs(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of programs of an environment with the wheel."""
    home = tmp_path_factory.mktemp("environment")
    venv.create(home, with_pip=False)
    pip = [sys.executable, "-m", "pip", "--python", str(home / "bin" / "python"), "--quiet"]
    offline = ["--no-index", "--no-deps", "--disable-pip-version-check"]
    # PYTHONPATH may have the compiled build, which pip would take for this wheel.
    subprocess.run([*pip, "install", "--ignore-installed", *offline, str(wheel)], check=True)
    (site,) = (home / "lib").glob("python*/site-packages")
    (site / "lent.pth").write_text(f"{PACKAGES}\n")
    return home / "bin"


@pytest.fixture(scope="session")
def client_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel of `pykvd-client`."""
    home = tmp_path_factory.mktemp("client-wheel")
    for part in ("pykvd", "pykvctl", "packaging/client"):
        shutil.copytree(
            ROOT / part, home / part, ignore=shutil.ignore_patterns("__pycache__", "build")
        )
    return build("wheel", home / "packaging/client", home / "out")


def install_client(wheel: Path, home: Path, extra: str = "") -> Path:
    """Make an environment with only that wheel and its requirements; returns its `bin`."""
    venv.create(home, symlinks=True)
    pip = [sys.executable, "-m", "pip", "--python", home / "bin/python", "--quiet"]
    offline = ["--no-index", "--no-deps", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", *offline, wheel], check=True, env={})
    (info,) = home.glob("lib/python*/site-packages/pykvd_client-*")
    lend_requirements(Distribution.at(info), info.parent, extra)
    return home / "bin"


def lend_requirements(package: Distribution, site: Path, extra: str = "") -> None:
    """Link what a package requires from our own environment, so that nothing is downloaded."""
    for required in map(Requirement, package.requires or ()):
        if required.marker is None or required.marker.evaluate({"extra": extra}):
            found = distribution(required.name)
            for top in {file.parts[0] for file in found.files} - {"..", "__pycache__"}:
                if not (site / top).exists():
                    (site / top).symlink_to(found.locate_file(top))
            lend_requirements(found, site)
