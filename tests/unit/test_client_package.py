"""packaging/client/pyproject.toml lists all that its modules import and read."""

import re
import sys
import tomllib
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.unit.imports import imports_of_file

ROOT = Path(__file__).parents[2]
CLIENT = tomllib.loads((ROOT / "packaging/client/pyproject.toml").read_text())
SETUPTOOLS = CLIENT["tool"]["setuptools"]
DISTRIBUTIONS = {
    "google": "protobuf",
    "grpc": "grpcio",
    "pydantic_core": "pydantic",
    "yaml": "PyYAML",
    "opentelemetry": "opentelemetry-api",
}
#: The modules that import parts of the server. Their commands say to install pykvd.
NEED_THE_SERVER = {
    "pykvctl/commands/backup.py",
    "pykvctl/commands/backup_into.py",
    "pykvctl/commands/backup_restore.py",
    "pykvctl/commands/data_dir.py",
    "pykvctl/commands/migrate_from.py",
    "pykvctl/commands/snapshot.py",
    "pykvctl/commands/snapshot_convert.py",
    "pykvctl/commands/snapshot_file.py",
    "pykvctl/commands/snapshot_input.py",
    "pykvctl/commands/snapshot_reading.py",
    "pykvctl/connection/directory.py",
    "pykvctl/connection/discovery.py",
    "pykvctl/tasks/console.py",
}
PACKAGES = {
    ".".join(file.parent.relative_to(ROOT).parts): file.parent
    for top in ("pykvd", "pykvctl")
    for file in (ROOT / top).rglob("__init__.py")
}
LISTED = {
    name
    for name in PACKAGES
    if any(fnmatch(name, pattern) for pattern in SETUPTOOLS["packages"]["find"]["include"])
}


@pytest.fixture(scope="module")
def imported() -> dict[str, set[str]]:
    """What each file imports, also in functions. Those directly in `pykvd` start servers."""
    return {
        file.relative_to(ROOT).as_posix(): imports_of_file(file)
        for package in LISTED - {"pykvd"}
        for file in PACKAGES[package].glob("*.py")
    }


def test_the_client_distribution_includes_every_package_that_its_client_code_imports(
    imported,
) -> None:
    absent = tuple(f"{package}." for package in PACKAGES.keys() - LISTED)
    assert {
        file for file, names in imported.items() if any(f"{n}.".startswith(absent) for n in names)
    } == NEED_THE_SERVER


def test_the_client_distributions_dependencies_match_the_libraries_it_imports(imported) -> None:
    tops = {name.partition(".")[0] for names in imported.values() for name in names}
    libraries = tops - sys.stdlib_module_names - PACKAGES.keys()
    project = CLIENT["project"]
    extras = project["optional-dependencies"]
    required = [*project["dependencies"], *(each for extra in extras.values() for each in extra)]
    assert {DISTRIBUTIONS.get(name, name) for name in libraries} == {
        re.split("[<>=]", each)[0] for each in required
    }


def test_the_client_distribution_ships_all_package_data_except_server_only_files() -> None:
    whole = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    assert SETUPTOOLS["package-data"] == {
        package: [pattern for pattern in patterns if not pattern.startswith("api/")]
        for package, patterns in whole["package-data"].items()
    }
