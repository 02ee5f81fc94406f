"""The pytest plugin of `make long`: which tests belong to it, its parts, and going on after a stop.

A run that is interrupted or fails keeps the names of the tests that passed. The next run of that
part leaves them out, unless a file of the project or the seed has changed.
"""

import hashlib
import os
import re
import zlib
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from tests.harness.models import SEED_VARIABLE

ROOT = Path(__file__).parents[2]
SOURCES = ("pykvd", "pykvctl", "tests", "deploy", "examples")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", default="1/1", help="the third of twelve parts is 3/12")
    parser.addoption("--passed", type=Path, help="the folder for the names of passed tests")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(LongRun(config))


class LongRun:
    def __init__(self, config: pytest.Config) -> None:
        found = re.fullmatch(r"(\d+)/(\d+)", config.option.part)
        self._part, self._parts = map(int, found.groups()) if found else (0, 0)
        if not 1 <= self._part <= self._parts:
            raise pytest.UsageError(f"part {config.option.part}: expected one such as 3/12")
        folder = config.option.passed or ROOT / ".pytest_cache" / "long"
        folder.mkdir(parents=True, exist_ok=True)
        self._file = folder / f"{self._part}-of-{self._parts}-{fingerprint()}"
        self._passed = set(self._file.read_text().splitlines()) if self._file.exists() else set()
        self._failed: set[str] = set()
        self._is_worker = hasattr(config, "workerinput")

    def pytest_report_header(self) -> str:
        return f"part {self._part}/{self._parts}; left out, as they passed: {len(self._passed)}"

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Deal the cases of each test out to the parts; a new test moves no other."""
        cases, mine = Counter[str](), []
        for item in filter(_is_long, items):
            name = item.nodeid.partition("[")[0]
            cases[name] += 1
            if (zlib.crc32(name.encode()) + cases[name]) % self._parts == self._part - 1:
                mine.append(item)
        items[:] = [item for item in mine if item.nodeid not in self._passed]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._failed and not self._is_worker:
            with self._file.open("a") as file:
                print(report.nodeid, file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed:
            session.exitstatus = pytest.ExitCode.OK
        if session.exitstatus == pytest.ExitCode.OK and not self._is_worker:
            self._file.unlink(missing_ok=True)


def _is_long(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("long")) or _has_models(item.path)


@cache
def _has_models(file: Path) -> bool:
    """Whether a file uses hypothesis, which draws more and new examples here."""
    return bool(re.search(r"^(from|import) hypothesis", file.read_text(), re.MULTILINE))


def fingerprint() -> str:
    """Changes with the sources, the seed and the build."""
    settings = [os.environ.get(name) for name in (SEED_VARIABLE, "PYTHONPATH")]
    digest = hashlib.sha256(repr(settings).encode())
    for folder in SOURCES:
        for path in sorted((ROOT / folder).rglob("*")):
            if path.is_file() and path.suffix != ".pyc":
                digest.update(path.read_bytes())
    return digest.hexdigest()[:12]
