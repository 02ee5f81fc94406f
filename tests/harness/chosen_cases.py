"""Decides where each test runs, by the table in CONTRIBUTING.md.

The mark `in_ci` leaves some cases of a test to `make long`, and `tests/costly.txt` leaves whole
tests to `make release-check`.
"""

from collections.abc import Generator
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

import pytest

from tests.harness import ETCD


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    """Here all cases of a test are together, also if the command line names only one."""
    cases = yield
    if isinstance(cases, list) and cases and (mark := cases[0].get_closest_marker("in_ci")):
        if mark.args:
            _keep(cases, _matching(cases, mark.args))
        else:
            _require_numbers(cases)
            _keep(cases, [each for each in cases if not each.get_closest_marker("long")][:1])
    return cases


def _keep(cases: list[pytest.Function], chosen: list[pytest.Function]) -> None:
    for case in cases:
        if case not in chosen:
            case.add_marker(pytest.mark.long)


def _matching(cases: list[pytest.Function], patterns: tuple[str, ...]) -> list[pytest.Function]:
    chosen = []
    for pattern in patterns:
        found = [each for each in cases if fnmatchcase(each.callspec.id, pattern)]
        if all(each.get_closest_marker("long") for each in found):
            pytest.fail(f"{cases[0].originalname}: {pattern!r} names no case for CI", pytrace=False)
        chosen += found
    return chosen


def _require_numbers(cases: list[pytest.Function]) -> None:
    """Cases that differ in more than a seed or a size are scenarios, which nobody has chosen."""
    for name, first in cases[0].callspec.params.items():
        values = [each.callspec.params[name] for each in cases]
        if any(each != first and type(each) is not int for each in values):
            text = f"{cases[0].originalname}: `{name}` is no seed or size; give in_ci patterns"
            pytest.fail(text, pytrace=False)


@cache
def costly_tests() -> frozenset[str]:
    """The files and tests that `tests/costly.txt` names."""
    lines = (Path(__file__).parents[1] / "costly.txt").read_text().splitlines()
    return frozenset(line for line in lines if line and not line.startswith("#"))


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the quick and the costly tests, which are mostly known by their place and fixtures."""
    test = item.nodeid.partition("[")[0]
    params = item.callspec.params.values() if hasattr(item, "callspec") else ()
    with_etcd = item.get_closest_marker("etcd") or any(param is ETCD for param in params)
    with_program = with_etcd or "browser" in item.fixturenames
    is_unit = test.split("/")[1:2] == ["unit"]
    if is_unit and not (with_program or item.get_closest_marker("slow")):
        item.add_marker(pytest.mark.quick)
    is_listed = not costly_tests().isdisjoint((test, test.partition("::")[0]))
    is_costly = is_listed or (with_program and not test.startswith("tests/conformance/"))
    if is_costly and not item.get_closest_marker("quick"):
        item.add_marker(pytest.mark.costly)
