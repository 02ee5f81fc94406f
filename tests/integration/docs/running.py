"""Running a sample of the manual in a process of its own."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pykvd
from tests.integration.docs.samples import ROOT, commands, files, printed, program

TIMEOUT_S = 200.0
#: How a sample that needs a server says where it is.
DEFAULT_ENDPOINT = re.compile(r"\b(127\.0\.0\.1|localhost):2379\b")
#: The plugin by name: what is run from a checkout announces no entry points.
PYTEST = ("-m", "pytest", "-q", "-p", "no:pykvd", "-p", "pykvd.testing.plugin", "-W", "error")
NO_ASYNCIO = ("-p", "no:asyncio", "-p", "no:cacheprovider")


def run(
    command: list[str], directory: Path, **environment: str
) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        command,
        check=False,
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
    )


def until_interrupted(words: str, lines: int, **environment: str) -> str:
    """What a command prints if it gets Ctrl-C after so many lines."""
    with subprocess.Popen(
        ["bash", "-c", f"exec {words}"],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
    ) as process:
        try:
            output = "".join(process.stdout.readline() for _ in range(lines))
        finally:
            process.send_signal(signal.SIGINT)
        return output + process.stdout.read()


def without_addresses(output: str) -> str:
    """The test's server has free ports, and a member's ID follows from its address."""
    output = re.sub(r"\t\d{4}-[\d-]+T[\d:]+Z\t", "\tTIME\t", output)  # in the rows of a history
    return re.sub(r"http://[\w.]+:\d+", "URL", re.sub(r"(?m)^[0-9a-f]+(?=, started)", "ID", output))


def check_program(page: Path, folder: Path, server: pykvd.BackgroundServer) -> None:
    """Run a page's program, which must print what the page shows."""
    script = folder / "page.py"
    script.write_text(DEFAULT_ENDPOINT.sub(server.endpoint, program(page)))
    done = run([sys.executable, "-W", "error", str(script)], folder)
    assert done.returncode == 0, done.stderr
    if printed(page) and page.name != "tutorial.md":  # the prompt prints more than a program does
        assert done.stdout == printed(page)


def check_test_files(page: Path, folder: Path) -> None:
    """Run a page's test files under pytest."""
    for title, text in files(page).items():
        (folder / title).write_text(text)
    tests = sorted(folder.glob("test_*.py"))
    assert tests
    done = run([sys.executable, *PYTEST, *NO_ASYNCIO, *map(str, tests)], folder)
    assert done.returncode == 0, done.stdout


def check_commands(page: Path, folder: Path, server: pykvd.BackgroundServer) -> None:
    """Run a page's shell commands, which must print what the page shows."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {"PATH": path, "ETCDCTL_ENDPOINTS": server.endpoint}
    for command in commands(page):
        if command.output.endswith("^C\n"):
            shown = command.output.removesuffix("^C\n")
            assert until_interrupted(command.words, shown.count("\n"), **environment) == shown
            continue
        done = run(["bash", "-c", command.words], folder, **environment)
        assert done.returncode == 0, done
        expected = re.escape(without_addresses(command.output))
        expected = expected.replace(re.escape("...\n"), "(?s:.*)")
        assert re.fullmatch(expected, without_addresses(done.stdout)), done
