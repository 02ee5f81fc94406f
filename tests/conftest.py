"""What holds for all tests."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings

from tests.harness import stray

if TYPE_CHECKING:
    from collections.abc import Generator

pytest_plugins = [
    "tests.harness.chosen_cases",
    "tests.harness.cpu_budget",
    "tests.harness.default_ports",
    "tests.harness.isolation",
    "tests.harness.leaks",
    "tests.harness.plain_run",
    "tests.harness.skips",
    "tests.harness.slowness",
]

# `make hosts` names this folder, after it has made the namespaces that its tests need.
collect_ignore = ["hosts"]
# `make windows` and `make arm64` name the files of this one.
collect_ignore += ["platforms"]

_UNIT = Path(__file__).parent / "unit"
_LONGEST = {
    *("test_differential.py", "test_drill.py", "test_endings.py", "test_every_way.py"),
    *("test_simulation.py", "test_slow_link.py", "test_slow_links.py"),
}

# A busy machine makes an example slow, not wrong; pytest's timeout ends what does not end.
settings.register_profile(
    "long",
    settings.default,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=False,
    max_examples=500,
    print_blob=True,
)
# `make test` draws the same examples at every run, `make long` more and new ones.
settings.register_profile("busy", settings.get_profile("long"), derandomize=True, max_examples=50)
settings.load_profile("busy")

stray.watch_this_process()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    """Fail a test whose servers wrote a traceback, or anything else that is no log line.

    A server that several tests share is judged when it ends, with the last of them.
    """
    try:
        yield
    finally:
        lines, stray.found[:] = stray.found[:], []
    if lines:
        pytest.fail("a server wrote:\n" + "\n".join(lines[:60]), pytrace=False)


# Last, for pytest itself puts tests next to each other that share a fixture.
@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Spread the files of each folder over the whole run, if several workers share it.

    The tests of some folders mostly wait, those of others mostly compute: in the order of folders
    the processors would be idle in the first half of a run and the bottleneck in the second.
    """
    if not hasattr(config, "workerinput"):
        return
    folders: dict[Path, dict[Path, None]] = {}
    for item in items:
        folders.setdefault(item.path.parent, {})[item.path] = None
    place = {
        path: (number + 0.5) / len(files)
        for files in folders.values()
        for number, path in enumerate(files)
    }
    # End with the short files of unit tests, so that all workers finish at about the same time.
    place |= {path: at * 0.85 for path, at in place.items() if not path.is_relative_to(_UNIT)}
    # The longest files, most of which mainly wait, would otherwise run alone at the end.
    place |= {path: 0 for path in place if path.name in _LONGEST}
    items.sort(key=lambda item: (place[item.path], item.path))
