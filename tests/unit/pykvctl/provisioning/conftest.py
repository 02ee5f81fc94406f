import pytest

from tests.harness.server import memory_directory
from tests.integration.pykvctl.runner import run_cli
from tests.unit.pykvctl.provisioning.model import Model


@pytest.fixture
def home():
    with memory_directory() as path:
        yield path


@pytest.fixture
def three(home) -> Model:
    return Model(home / "folder")


@pytest.fixture
def run_hosts(three, monkeypatch):
    """Runs `pykvctl hosts` on the model; returns its output, errors and status."""
    three.close = lambda: None
    for name in ("remote.Remote", "health.Members"):
        monkeypatch.setattr(f"pykvctl.provisioning.{name}", lambda *_: three)

    def run(*words, stdin=b""):
        return run_cli(["hosts", *words, f"--dir={three.folder.path}"], {}, stdin)

    return run
