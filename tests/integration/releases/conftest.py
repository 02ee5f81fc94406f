"""Each release, unpacked once."""

import pytest

from tests.harness.releases import RELEASES, released


@pytest.fixture(scope="session", params=RELEASES)
def old(request, tmp_path_factory):
    """A kind of server for each release."""
    return released(request.param, tmp_path_factory.mktemp(request.param))
