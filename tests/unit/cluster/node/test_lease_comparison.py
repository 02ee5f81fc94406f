"""Before they rise from level 4, all members must have named their leases."""

from random import Random
from struct import pack
from unittest.mock import Mock

import pytest

from pykvd.cluster.node.lease_comparison import LeaseComparison


@pytest.mark.parametrize(
    ("later", "results"), [([1, 2], [[8]]), ([1, 2, 3], []), ([1, 3], []), ([1], [])]
)
async def test_comparing_the_members_lease_lists_gives_no_result_if_membership_changes_meanwhile(
    later, results
):
    local, found = Mock(level=4, machine=Mock(rng=Random(0))), []
    local.membership.members = [1, 2]

    async def leases_of(member, *_):
        local.membership.members = later
        return pack(">q", 7) if member == 1 else pack(">2q", 7, 8)

    await LeaseComparison(local, Mock(call=leases_of), Mock(), Mock(), found.append)._compare()
    assert found == results
