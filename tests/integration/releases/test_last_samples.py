"""Programs that follow the last release's manual keep working (docs/compatibility.md)."""

import re
import subprocess
from pathlib import Path

import pytest

import pykvd
from tests.harness.releases import LAST, REPOSITORY, released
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


def test_the_last_releases_samples_work_except_those_that_the_changelog_names(
    tmp_path, tmp_path_factory, monkeypatch
):
    released(LAST, tmp_path, paths=["README.md", "docs"])
    pages = [tmp_path / "README.md", *sorted(tmp_path.glob("docs/*.md"))]
    assert sum(bool(program(page)) for page in pages) >= 5
    named, usual_timeout = named_by_the_changelog(), running.TIMEOUT_S
    failures = {}
    for page in pages:
        name = str(page.relative_to(tmp_path))
        timeout = BROKEN_TIMEOUT_S if name in named else usual_timeout
        monkeypatch.setattr(running, "TIMEOUT_S", timeout)
        try:
            run_samples(page, tmp_path_factory)
        except (AssertionError, subprocess.TimeoutExpired) as error:
            failures[name] = str(error)
    assert failures.keys() == named, "\n\n".join(failures.values())
