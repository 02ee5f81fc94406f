"""Mutation testing: plant one small fault at a time, and list those that no test catches.

Only the tests in which a fault could change a value run. Read each survivor: it may be harmless.
"ran 0 of 0 tests" means that it could change a value in none of the tests.
A mutant runs with your rights, and may write to any path that its tests name.
"""

# mutmut drops no conditions and skips properties. cosmic-ray and pytest-gremlins start pytest anew
# for each mutant, which takes many times as long as the tests that catch it.

import argparse
import math
import os
import re
import sys
import tempfile
from pathlib import Path

import pytest

from tests.mutants.changes import Mutant
from tests.mutants.runner import Runner
from tests.mutants.switch import Switch

_SURVIVOR = re.compile(r"^SURVIVES (.+?):(\d+)  (.*)  # ran ", re.MULTILINE)


def _sources(name: str) -> list[Path]:
    path = Path(name)
    found = [path] if path.is_file() and path.suffix == ".py" else sorted(path.rglob("*.py"))
    if not found:
        raise argparse.ArgumentTypeError(f"no Python file at {name}")
    return [Path(os.path.relpath(each)) for each in found]


def _survivors(name: str) -> set[Mutant]:
    try:
        found = _SURVIVOR.findall(Path(name).read_text())
    except OSError as error:
        raise argparse.ArgumentTypeError(error) from None
    return {Mutant(Path(path), int(line), change) for path, line, change in found}


def _numbers(mutants: list[Mutant], wanted: set[Mutant]) -> list[int]:
    """A mutant that an edit has moved to another line is found by its text."""
    moved = {(each.path, each.change) for each in wanted.difference(mutants)}
    return [n for n, e in enumerate(mutants) if e in wanted or (e.path, e.change) in moved]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    add = parser.add_argument
    add("files", nargs="+", type=_sources, metavar="FILES", help="source files or folders")
    add("--tests", nargs="*", default=[], help="test files or folders; default: all quick tests")
    add("--seconds", type=float, default=math.inf, help="about this much CPU time for a mutant")
    add("--again", type=_survivors, metavar="OUTPUT", help="only the survivors of an earlier run")
    options = parser.parse_args()
    switch = Switch(sorted({path for paths in options.files for path in paths}))
    chosen = _numbers(switch.mutants, {*switch.mutants} if options.again is None else options.again)
    if not chosen:
        parser.error("FILES have no mutants, or --again names no survivor of them")
    sys.meta_path.insert(0, switch)
    with tempfile.TemporaryDirectory() as scratch:
        words = ["-qq", "--tb=no", "--timeout=60", "-pno:cacheprovider", f"--basetemp={scratch}/t"]
        words += ["--assert=plain"]  # or pytest imports pykvd itself, as the package of a plugin
        # These tests break a rule themselves, and may fail because of a harmless second fault.
        words += ["--ignore-glob=*/test_broken_*", "--ignore-glob=*/test_planted*"]
        if options.tests:
            words += ["-m", "not long and not slow", *options.tests]
        return pytest.main(words, [Runner(switch, chosen, options.seconds)])


if __name__ == "__main__":
    sys.exit(main())
