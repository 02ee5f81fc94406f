"""Who is odd: a majority of all members decides, not of those that answered."""

import pytest

from pykvd.cluster.maintenance.checksums import ABSENT, UNREADABLE
from pykvd.cluster.maintenance.consistency import UNKNOWN_MEMBER, divergent_members


@pytest.mark.parametrize(
    ("readings", "members", "odd"),
    [
        ({1: 7, 2: 7, 3: 7}, 3, []),
        ({1: 7}, 3, []),
        ({1: None, 2: None, 3: 7}, 3, []),
        ({1: 7, 2: 7, 3: 8}, 3, [3]),
        ({1: 8, 2: 7, 3: 7}, 3, [1]),
        ({1: 7, 2: 7, 3: ABSENT}, 3, [3]),
        ({1: 7, 2: 8, 3: None}, 3, [UNKNOWN_MEMBER]),
        ({1: 7, 2: 8}, 2, [UNKNOWN_MEMBER]),
        ({1: 7, 2: 8, 3: 9}, 3, [UNKNOWN_MEMBER]),
        ({1: 7, 2: 7, 3: 8}, 5, [UNKNOWN_MEMBER]),
        ({1: 7, 2: 7, 3: 7, 4: 8, 5: 9}, 5, [4, 5]),
        ({1: 7, 2: UNREADABLE, 3: None}, 3, [2]),
        ({1: UNREADABLE, 2: UNREADABLE, 3: 7}, 3, [1, 2]),
        ({1: UNREADABLE}, 3, [1]),
    ],
)
def test_a_member_is_named_as_divergent_only_if_unreadable_or_outvoted_by_a_full_majority(
    readings: dict[int, int | None], members: int, odd: list[int]
) -> None:
    assert divergent_members(readings, members) == odd
