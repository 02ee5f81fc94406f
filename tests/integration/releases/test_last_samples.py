"""Programs that follow the last release's manual keep working (docs/compatibility.md)."""

import re
import subprocess
from pathlib import Path

import pytest

import pykvd
from tests.harness.releases import LAST, RELEASES, REPOSITORY, released
from tests.integration.docs import running
from tests.integration.docs.running import check_commands, check_program, check_test_files
from tests.integration.docs.samples import commands, has_tests, program

#: How long a sample may run if the changelog says that it breaks: it may now wait for hours.
BROKEN_TIMEOUT_S = 15.0


def named_by_the_changelog() -> set[str]:
    """The pages that the changelog names since the last release, as in "`docs/x.md` of 1.2.3"."""
    news, _, _ = (REPOSITORY / "CHANGELOG.md").read_text().partition(f"\n## [{LAST}]")
    return set(re.findall(rf"`(\S+\.md)`\sof\s{re.escape(LAST)}", news))


def run_samples(page: Path, folders: pytest.TempPathFactory) -> None:
    """The folders are left to pytest: the server of a sample's `pykvd.open` still writes there."""
    if has_tests(page):
        check_test_files(page, folders.mktemp("sample"))
    for has_samples, check in ((program, check_program), (commands, check_commands)):
        if has_samples(page):
            with pykvd.serve() as server:
                check(page, folders.mktemp("sample"), server)


def page_names() -> list[str]:
    """The last release's pages; only the README where git lacks it, so that `released` skips."""
    command = ["git", "-C", str(REPOSITORY), "ls-tree", "--name-only", RELEASES[LAST], "docs/"]
    try:
        names = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    except (OSError, subprocess.CalledProcessError):
        names = []
    return ["README.md", *(name for name in names if name.endswith(".md"))]


PAGES = page_names()


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    folder = tmp_path_factory.mktemp("manual")
    released(LAST, folder, paths=["README.md", "docs"])
    return folder


def test_the_last_releases_pages_have_programs_and_include_those_that_the_changelog_names(manual):
    assert sum(bool(program(manual / name)) for name in PAGES) >= 5
    assert named_by_the_changelog() <= set(PAGES)


@pytest.mark.parametrize("name", PAGES)
def test_the_last_releases_samples_work_except_those_that_the_changelog_names(
    manual, name, tmp_path_factory, monkeypatch
):
    if name in named_by_the_changelog():
        monkeypatch.setattr(running, "TIMEOUT_S", BROKEN_TIMEOUT_S)
        with pytest.raises((AssertionError, subprocess.TimeoutExpired)):
            run_samples(manual / name, tmp_path_factory)
    else:
        run_samples(manual / name, tmp_path_factory)
