"""Runs tests of earlier releases against today's code.

The last release gives its client, embedding and command tests. The first gives its samples and
plugin tests, for programs as they were written at the start.

    python -m tests.released                                     # all but the long ones
    python -m tests.released tests/integration/client -k lease   # any arguments of pytest
    python -m tests.released 0.1.0                               # only this release

A test that needs a private name that is gone fails like any other, until differences.py has it.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.harness import skips
from tests.harness.releases import FIRST, LAST, REPOSITORY, released
from tests.released.differences import INSERTED, RENAMED

#: Of the unit tests, those about what a user sees.
_OF_THE_LAST = """
    tests/integration/client tests/integration/embedding tests/integration/daemon
    tests/integration/plugin tests/integration/pykvctl tests/integration/backup/test_commands.py
    tests/unit/client/test_any_argument.py tests/unit/client/test_arguments.py
    tests/unit/client/test_errors.py tests/unit/client/test_truth.py
    tests/unit/pykvctl/test_command_line.py tests/unit/pykvctl/test_init.py
"""
TESTS = {
    FIRST: "tests/integration/docs/test_samples.py tests/integration/plugin",
    LAST: _OF_THE_LAST,
}
#: This test builds the first release's manual, with a MkDocs plugin that is no longer installed.
NO_SAMPLE = "tests/integration/docs/test_samples.py::test_the_site_builds"
PACKAGES = ("pykvd", "pykvctl")
ADVICE = """\
If a test of {} has failed, mend today's code. Only for a changed private name or a deliberate
difference, add it to tests/released/differences.py."""


def unpack(version: str, tree: Path) -> None:
    """The release's files, with links to today's code in the place of its own."""
    todays = (*PACKAGES, "tests/released")
    try:
        released(version, tree, [".", *(f":!{each}" for each in todays)])
    except pytest.skip.Exception as error:
        sys.exit(error.msg)
    for old, new in RENAMED.items():
        print(f"In the tests of {version}, {old} becomes {new}")
        for file in (tree / "tests").rglob("*.py"):
            file.write_text(re.sub(rf"\b{re.escape(old)}\b", new, file.read_text()))
    for name, anchor, text in INSERTED if version == LAST else ():
        print(f"In {name} of {version}, {anchor} is followed by {text}")
        before, after = (tree / name).read_text().split(anchor)
        (tree / name).write_text(before + anchor + text + after)
    for each in todays:
        (tree / each).symlink_to(REPOSITORY / each)


def check_imports(tree: Path) -> None:
    """Exit unless a process gets today's code in the tree, outside it, and without variables."""
    for package in PACKAGES:
        for flags in ([], ["-P"], ["-I"]):
            command = [sys.executable, *flags, "-c", f"import {package} as p; print(*p.__path__)"]
            done = subprocess.run(command, cwd=tree, capture_output=True, text=True, check=False)
            found = done.stdout.strip()
            if Path(found).resolve() != (REPOSITORY / package).resolve():
                sys.exit(
                    f"{done.stderr}Processes would get {package} from {found or 'nowhere'}: "
                    f"use the Python of {REPOSITORY / '.venv'}, without PYTHONPATH"
                )


def run(version: str, tree: Path, arguments: list[str]) -> int:
    """Returns the exit status of pytest."""
    check_imports(tree)
    print(f"The tests of {version} and their processes run the code in {REPOSITORY}", flush=True)
    command = [sys.executable, "-m", "pytest", "-p", "tests.released.plugin", "-m", "not long"]
    command += ["-o", f"testpaths={TESTS[version]}", "--continue-on-collection-errors"]
    command += [f"--deselect={NO_SAMPLE}", *arguments]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    # The unpacked tree has no history, so its tests beside still older releases skip.
    variables = {name: value for name, value in os.environ.items() if name != skips.VARIABLE}
    status = subprocess.call(command, cwd=tree, env=variables | {"PATH": path})
    if status:
        print(ADVICE.format(version))
    return status


def main(arguments: list[str]) -> int:
    """Returns the first exit status of pytest that is a failure."""
    versions = [each for each in TESTS if each in arguments]
    arguments = [each for each in arguments if each not in versions]
    has_chosen_tests = any(each == "-k" or each.startswith("tests/") for each in arguments)
    statuses = []
    for version in versions or ([LAST] if has_chosen_tests else TESTS):
        with tempfile.TemporaryDirectory(prefix=f"pykvd-{version}-") as directory:
            unpack(version, Path(directory))
            statuses.append(run(version, Path(directory), arguments))
    return next(filter(None, statuses), 0)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(pytest.ExitCode.INTERRUPTED)
