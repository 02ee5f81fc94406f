"""Every sample of the documentation does what it says."""

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

import pykvd
from pykvd.config.support import NO_EFFECT
from tests.integration.docs.running import (
    DEFAULT_ENDPOINT,
    TIMEOUT_S,
    check_commands,
    check_program,
    check_test_files,
    run,
)
from tests.integration.docs.samples import (
    PAGES,
    ROOT,
    commands,
    files,
    has_tests,
    printed,
    program,
    samples,
)

TUTORIAL = ROOT / "docs" / "tutorial.md"


def name(page: Path) -> str:
    return str(page.relative_to(ROOT))


def module(page: Path) -> str:
    """The file for a page's program: unlike `client.py` it is unique, and hides no module."""
    return re.sub(r"\W", "_", f"page_{name(page.with_suffix(''))}") + ".py"


def pages_with(has: Callable[[Path], object]) -> list[object]:
    return [
        pytest.param(page, marks=[pytest.mark.quick] if name(page) == "README.md" else [])
        for page in filter(has, PAGES)
    ]


@pytest.fixture
def server() -> Iterator[pykvd.BackgroundServer]:
    with pykvd.serve() as server:
        yield server


@pytest.mark.parametrize("page", pages_with(program), ids=name)
def test_the_manuals_sample_programs_run_and_print_what_is_shown(
    page: Path, tmp_path: Path, server: pykvd.BackgroundServer
) -> None:
    check_program(page, tmp_path, server)


def test_the_newcomers_three_sections_are_short_and_show_results_instead_of_asserting() -> None:
    sections = yaml.safe_load((ROOT / "mkdocs.yml").read_text())["nav"][:3]
    pages = [ROOT / "docs" / each for each in re.findall(r"[\w-]+\.md", str(sections))]
    assert TUTORIAL in pages
    assert sum(len(page.read_text().split()) for page in pages) <= 15_000
    assert [name(page) for page in pages if "assert " in program(page)] == []
    # `check_program` compares the output only on a page that shows some.
    assert [name(page) for page in pages if program(page) and not printed(page)] == []


def test_the_sample_of_lead_ends_without_an_error_while_another_program_leads(
    tmp_path: Path, server: pykvd.BackgroundServer
) -> None:
    page = ROOT / "docs" / "coordination.md"
    script = tmp_path / module(page)
    text = DEFAULT_ENDPOINT.sub(server.endpoint, program(page))
    script.write_text(f"{text}\nassert not leader.is_alive()")
    with server.client() as other, other.election("elections/status"):
        done = run([sys.executable, "-W", "error", str(script)], tmp_path)
        assert (done.returncode, done.stderr) == (0, "")
        assert other.count("elections/status/", prefix=True) == 1


def test_the_tutorial_can_be_pasted_into_the_prompt(tmp_path: Path) -> None:
    """A `print` separates the outputs. It is a SyntaxError if a block needs a second Enter."""
    typed, shown = "", []
    for sample in samples(TUTORIAL):
        if sample.language == "python":
            typed += f"{sample.text}print(end='|')\n"
            shown.append("")
        elif sample.language == "text":
            shown[-1] = sample.text
    done = subprocess.run(
        [sys.executable, "-i", "-q"],
        input=typed,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        check=True,
    )
    assert set(done.stderr.split()) == {">>>", "..."}, done.stderr
    assert done.stdout.split("|") == [*shown, ""]


def how_do_i() -> list[object]:
    """The lines and the result of each row of that page's table for Python."""
    section, _ = (ROOT / "docs" / "how-do-i.md").read_text().split("## As an operator")
    rows = re.findall(r"^\|.*", section, re.MULTILINE)[2:]
    assert rows
    return [
        pytest.param(
            re.findall("`(.*?)`", code), result.strip(" `"), id=re.findall(r"\[(.*?)]", task)[0]
        )
        for _, task, code, result, _ in (row.split("|") for row in rows)
    ]


@pytest.mark.parametrize(("lines", "result"), how_do_i())
def test_each_how_do_i_snippet_is_short_and_gives_the_result_shown(
    lines: list[str], result: str, server: pykvd.BackgroundServer
) -> None:
    assert len(lines) <= 3
    with pykvd.Client(server.endpoint) as db:
        names = {"db": db}
        started = time.monotonic()
        exec("\n".join(lines[:-1]), names)
        found = eval(lines[-1], names)
        if lines[-1].startswith("db.ttl("):
            # A busy machine may take whole seconds between the lines. A quick one takes less than
            # a tick of the server's clock, and so finds the whole TTL left.
            assert -1 <= int(result) - found <= time.monotonic() - started
        else:
            assert repr(found) == result


def test_the_manual_names_only_existing_test_paths_and_make_targets() -> None:
    page = (ROOT / "docs" / "how-it-is-tested.md").read_text()
    paths, targets = (
        re.findall(r"\btests/\S+", page),
        re.findall(r"^    make (\S+)", page, re.MULTILINE),
    )
    assert paths
    assert [each for each in paths if not (ROOT / each).exists()] == []
    assert set(targets) <= set(
        re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    )


@pytest.mark.parametrize("page", pages_with(has_tests), ids=name)
def test_the_manuals_sample_test_files_pass_under_pytest(page: Path, tmp_path: Path) -> None:
    check_test_files(page, tmp_path)


@pytest.mark.parametrize("page", pages_with(commands), ids=name)
def test_the_manuals_shell_commands_print_the_output_shown(
    page: Path, tmp_path: Path, server: pykvd.BackgroundServer
) -> None:
    check_commands(page, tmp_path, server)


def test_the_sample_collector_finds_every_python_block_of_the_manual() -> None:
    """A fence that the collector does not understand would be a sample that is never run."""
    for page in PAGES:
        fences = re.findall(r"^ *```python", page.read_text(), re.MULTILINE)
        assert len(fences) == sum(each.language == "python" for each in samples(page)), page
    assert sum(map(bool, map(program, PAGES))) >= 5


def test_the_manuals_samples_pass_mypy_strict(tmp_path: Path) -> None:
    """`mypy --strict` passes on what readers copy."""
    for page in PAGES:
        if program(page):
            (tmp_path / module(page)).write_text(program(page))
        for title, text in files(page).items():
            (tmp_path / title).write_text(text)
    done = run(
        [
            *(sys.executable, "-m", "mypy", "--strict", "--ignore-missing-imports"),
            *("--config-file", os.devnull, "--cache-dir", str(ROOT / ".mypy_cache" / "samples")),
            *(str(tmp_path), "--follow-imports", "silent"),
        ],
        tmp_path,
        MYPYPATH=str(ROOT),
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_manual_lists_exactly_the_flags_that_have_no_effect() -> None:
    section = (ROOT / "docs" / "limits.md").read_text().partition("## Flags without effect")[2]
    rows = "".join(line for line in section.splitlines() if line.startswith("|"))
    assert set(re.findall(r"`--([\w-]+)`", rows)) == NO_EFFECT
