"""Simulated clusters with etcd's calls only, and with identified writes."""

from functools import partial

import pytest

from tests.unit.client.simulated.world import World


@pytest.fixture(params=[False, True], ids=["plain", "identified"])
def make_world(request):
    return partial(World, identifies=request.param)
