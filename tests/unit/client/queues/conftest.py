"""Members with and without `take`, on virtual time."""

import pytest

from tests.unit.client.virtual_runs import at_level


@pytest.fixture(params=["etcd", 7])
def world(request):
    return at_level(request.param)
