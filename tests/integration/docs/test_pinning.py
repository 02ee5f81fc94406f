"""The changelog's commits, and the manual's ways to get a release by its commit."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.harness.releases import RELEASES, released
from tests.integration.docs.offline_pip import offline_environment
from tests.integration.docs.samples import ROOT, sample

#: The release that stands for the manual's VERSION and COMMIT.
PINNED = "0.9.0"


def filled_in(page: str, part: str) -> str:
    return sample(page, part).replace("VERSION", PINNED).replace("COMMIT", RELEASES[PINNED])


@pytest.fixture
def version_file(tmp_path: Path) -> str:
    released(PINNED, tmp_path / "expected", paths=["pykvd/common/version.py"])
    return (tmp_path / "expected/pykvd/common/version.py").read_text()


def test_the_changelog_names_the_commit_of_each_release() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text()
    commits = dict(re.findall(r"(?m)^\| ([\d.]+) \| `(\w+)` \|$", changelog))
    newest, *earlier = re.findall(r"(?m)^## \[(.*?)]", changelog)
    # No commit can name itself, so the newest release gets its row afterwards.
    if commit := commits.pop(newest, None):
        command = ["git", "show", f"{commit}:CHANGELOG.md"]
        named = subprocess.check_output(command, cwd=ROOT, text=True)
        assert re.search(rf"(?m)^## \[{newest}] - \d", named)
    assert commits == RELEASES
    assert set(earlier) <= RELEASES.keys()


def test_the_manuals_pinned_pip_requirement_installs_the_expected_release(
    tmp_path: Path, version_file: str
) -> None:
    line = filled_in("installing.md", "pykvd @").replace("/srv/pykvd", str(ROOT))
    (tmp_path / "requirements.txt").write_text(line)
    offline_environment(tmp_path / "venv")
    install = ["venv/bin/pip", "install", "--no-compile", "-r", "requirements.txt"]
    subprocess.run(install, cwd=tmp_path, check=True)
    (installed,) = tmp_path.glob("venv/lib/*/site-packages/pykvd/common/version.py")
    assert installed.read_text() == version_file


def test_the_install_guide_unpacks_a_release_into_the_folder_that_the_rollback_guide_uses(
    tmp_path: Path, version_file: str
) -> None:
    clone = f"git clone --quiet --shared --no-checkout {ROOT} pykvd; cd pykvd"
    script = f"{clone}\n{filled_in('installing.md', 'git archive')}"
    subprocess.run(["bash", "-ec", script], cwd=tmp_path, check=True)
    folder = tmp_path / filled_in("upgrading.md", "pykvd-VERSION").split()[-1]
    assert (folder / "pykvd/common/version.py").read_text() == version_file
