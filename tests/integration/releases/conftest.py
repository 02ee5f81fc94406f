"""Each release that may run beside today's, unpacked once."""

import pytest

from tests.harness.releases import PEERS, newest_in_ci, released


@pytest.fixture(scope="session", params=newest_in_ci(PEERS))
def old(request, tmp_path_factory):
    """A kind of server for each release."""
    return released(request.param, tmp_path_factory.mktemp(request.param))
