"""Runs the last release's own client, embedding and command tests against today's code.

    python -m tests.released                                     # all but the long ones
    python -m tests.released tests/integration/client -k lease   # any arguments of pytest

A test that needs a private name that is gone fails like any other, until differences.py has it.
"""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.harness.releases import LAST, REPOSITORY, released
from tests.released.differences import INSERTED, RENAMED

#: Of the unit tests, those about what a user sees.
TESTS = """
    tests/integration/client tests/integration/embedding tests/integration/daemon
    tests/integration/plugin tests/integration/pykvctl tests/integration/backup/test_commands.py
    tests/unit/client/test_any_argument.py tests/unit/client/test_arguments.py
    tests/unit/client/test_errors.py tests/unit/client/test_truth.py
    tests/unit/pykvctl/test_command_line.py tests/unit/pykvctl/test_init.py
"""
PACKAGES = ("pykvd", "pykvctl")
ADVICE = f"""\
If a test of {LAST} has failed, mend today's code. Only for a changed private name or a deliberate
difference, add it to tests/released/differences.py."""


def unpack(tree: Path) -> None:
    """The release's files, with links to today's code in the place of its own."""
    todays = (*PACKAGES, "tests/released")
    try:
        released(LAST, tree, [".", *(f":!{each}" for each in todays)])
    except pytest.skip.Exception as error:
        sys.exit(error.msg)
    for old, new in RENAMED.items():
        print(f"In the tests of {LAST}, {old} becomes {new}")
        for file in (tree / "tests").rglob("*.py"):
            file.write_text(re.sub(rf"\b{re.escape(old)}\b", new, file.read_text()))
    for name, anchor, text in INSERTED:
        print(f"In {name} of {LAST}, {anchor} is followed by {text}")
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


def run(tree: Path, arguments: list[str]) -> int:
    """Returns the exit status of pytest."""
    check_imports(tree)
    print(f"The tests of {LAST} and their processes run the code in {REPOSITORY}", flush=True)
    command = [sys.executable, "-m", "pytest", "-p", "tests.released.plugin", "-m", "not long"]
    command += ["-o", f"testpaths={TESTS}", "--continue-on-collection-errors", *arguments]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    status = subprocess.call(command, cwd=tree, env=os.environ | {"PATH": path})
    if status:
        print(ADVICE)
    return status


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix=f"pykvd-{LAST}-") as directory:
        unpack(Path(directory))
        try:
            sys.exit(run(Path(directory), sys.argv[1:]))
        except KeyboardInterrupt:
            sys.exit(pytest.ExitCode.INTERRUPTED)
