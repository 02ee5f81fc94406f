import pytest

from tests.harness.server import memory_directory
from tests.unit.pykvctl.provisioning.model import Model


@pytest.fixture
def home():
    with memory_directory() as path:
        yield path


@pytest.fixture
def three(home) -> Model:
    return Model(home / "folder")
