"""Fixtures of the tests with worker processes."""

from collections.abc import Iterator
from tempfile import TemporaryDirectory

import pytest


@pytest.fixture(autouse=True, scope="module")
def _own_temporary_directory() -> Iterator[None]:
    """A killed server cannot remove the directory of its workers' socket."""
    with TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setenv("TMPDIR", directory)
        yield
