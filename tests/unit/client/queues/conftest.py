"""Fixtures: members on virtual time, at feature levels with and without a queue's `take`."""

import pytest

from tests.unit.client.virtual_runs import at_level


@pytest.fixture(params=["etcd", 7])
def world(request):
    return at_level(request.param)
