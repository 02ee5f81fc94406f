"""What a release offered is still there (docs/compatibility.md)."""

import subprocess
import sys

import pytest

import pykvd
from tests.harness.releases import RELEASES, REPOSITORY

ADDED_NONE = {
    "0.4.0": {"name"},
    "0.5.0": {"route"},
    "0.6.0": {"route"},
    "0.7.0": {"flag", "route"},
    "0.8.0": {"route"},
    "0.9.0": {"route"},
    "0.10.0": {"route"},
    "0.11.0": {"name", "flag", "route"},
    "0.11.1": {"name", "parameter", "default", "flag", "route"},
    "0.12.0": {"name", "route"},
    "0.14.0": {"name", "parameter", "route"},
    "0.14.1": {"name", "parameter", "default", "flag", "route"},
}


@pytest.fixture(scope="module")
def today():
    command = [sys.executable, str(REPOSITORY / "scripts" / "surface.py")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.splitlines())


def recorded(release):
    """What the release added to those before it."""
    return (REPOSITORY / "tests" / "data" / "surface" / f"{release}.txt").read_text().splitlines()


@pytest.mark.parametrize("release", RELEASES)
def test_every_released_name_signature_default_flag_and_route_still_exists(today, release):
    kinds = {line.split()[0] for line in recorded(release)}
    added_none = ADDED_NONE.get(release, set())
    assert {"name", "parameter", "default", "flag", "route"} - kinds == added_none
    assert [line for line in recorded(release) if line not in today] == []


def test_deprecated_names_of_the_first_release_still_work_and_warn():
    with pytest.deprecated_call(match="use needs_no_tls"):
        assert pykvd.Config(listen_peer_urls=()).is_plain
    with pykvd.serve(port=None) as server, pytest.deprecated_call(match="use in_process"):
        assert server.door is server.in_process is not None
