"""Running a command against a server, with the input files that it needs."""

import shutil
from pathlib import Path

import pytest

import pykvd
from tests.integration.pykvctl.runner import run_cli

DATA = Path(__file__).parents[2] / "data"


def run(*words: object) -> None:
    _, error, status = run_cli([str(each) for each in words], {}, b"")
    assert status == 0, error


@pytest.fixture(scope="module")
def endpoint():
    with pykvd.serve() as server:
        server.client().put("key", "value")
        yield server.endpoint


@pytest.fixture(scope="module")
def inputs(endpoint, tmp_path_factory):
    home = tmp_path_factory.mktemp("inputs")
    for kind in ("pykvd", "etcd"):
        run("--endpoints", endpoint, "snapshot", "save", home / kind, "--format", kind)
    shutil.copytree(DATA / "archive_1" / "plain", home / "archive")
    return home
