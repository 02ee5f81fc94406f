"""The checks of the soaked cluster can fail."""

from contextlib import ExitStack

import pytest
import uvloop

from pykvd.client import Client
from tests.integration.soak.deployment import ROOT, Deployment
from tests.integration.soak.growth import TOLERANCE, still_growing


@pytest.mark.parametrize("name", TOLERANCE)
def test_the_leak_check_flags_only_growth_that_continues_in_the_second_half_of_a_run(name):
    def faults(steps):
        return list(still_growing([{name: each * TOLERANCE[name]} for each in steps]))

    assert faults(range(16)) == [
        f"{name} grew from {9 * TOLERANCE[name]} to {13 * TOLERANCE[name]}"
    ]
    assert faults([*range(8), 8, 0, 8, 8, 8, 8, 20, 20]) == []


@pytest.mark.long
def test_the_soak_check_detects_a_lost_write_on_each_member_and_in_the_backup():
    with ExitStack() as stack:
        deployment = Deployment(stack)
        uvloop.run(deployment.serve(30))
        with Client(deployment.cluster["n1"].url, **ROOT) as root:
            key = root.range("fleet/kept/", prefix=True).kvs[0].key.decode()
            root.delete(key)
        found = [each.partition(" is not ")[0] for each in deployment.missing()]
    assert found == [f"{name}: {key}" for name in ("n1", "n2", "n3", "archive")]
