"""A `pytest` without a path, `-m` or `--last-failed` runs the quick tests. `make test` is one."""

import re
from pathlib import Path

import pytest

ADVICE = """\
These were only the quick tests. `make integration` and `make long` run the others.
To run some of those, `pip install -e '.[dev]'` and give pytest their file or folder."""
_MARK = re.compile(rb"mark\.quick")
_IS_PLAIN = pytest.StashKey[bool]()


def pytest_configure(config: pytest.Config) -> None:
    has_chosen = config.option.markexpr or config.getoption("lf", default=False)
    is_plain = config.args_source is pytest.Config.ArgsSource.TESTPATHS and not has_chosen
    config.stash[_IS_PLAIN] = is_plain
    if is_plain:
        config.option.markexpr = "quick and not long"
        config.args = _quick_paths(Path(config.args[0]))


def _quick_paths(tests: Path) -> list[str]:
    """Search the files as text: importing all of them takes time, and needs the extra `dev`."""
    unit = tests / "unit"
    others = (path for path in sorted(tests.rglob("test_*.py")) if not path.is_relative_to(unit))
    return [str(unit), *(str(path) for path in others if _MARK.search(path.read_bytes()))]


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    if config.stash[_IS_PLAIN]:
        terminalreporter.write_line(ADVICE)
