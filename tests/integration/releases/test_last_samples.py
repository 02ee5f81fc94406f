"""Programs that follow the last release's manual keep working (docs/compatibility.md)."""

import re
from pathlib import Path

import pytest

import pykvd
from tests.harness.releases import LAST, REPOSITORY, released
from tests.integration.docs.running import check_commands, check_program, check_test_files
from tests.integration.docs.samples import commands, has_tests, program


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
    tmp_path, tmp_path_factory
):
    released(LAST, tmp_path, paths=["README.md", "docs"])
    pages = [tmp_path / "README.md", *sorted(tmp_path.glob("docs/*.md"))]
    assert sum(bool(program(page)) for page in pages) >= 5
    failures = {}
    for page in pages:
        try:
            run_samples(page, tmp_path_factory)
        except AssertionError as error:
            failures[str(page.relative_to(tmp_path))] = str(error)
    assert failures.keys() == named_by_the_changelog(), "\n\n".join(failures.values())
