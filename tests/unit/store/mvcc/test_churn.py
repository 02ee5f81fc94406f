"""A store's memory levels off while keys come and go and are compacted, as with Kubernetes."""

import pytest

from pykvd.store.mvcc.index import CHURN_KEPT
from tests.unit.store.mvcc.churn import assert_memory_levels_off
from tests.unit.store.mvcc.disk import Disk, put_alone


@pytest.mark.slow
def test_memory_levels_off_under_key_churn_with_compactions():
    """The quick case is in test_growth.py: it patches a constant, which compiled code ignores."""
    assert_memory_levels_off(CHURN_KEPT)


def test_compaction_frees_the_index_of_key_creations_and_deletions_before_its_revision() -> None:
    disk = Disk()
    try:
        for key in (b"2", b"3", b"4"):
            put_alone(disk.store, key, b"")
        list(disk.store.sweep(100, revision=3))
        assert disk.store.index.churned_keys(2) is None
        assert disk.store.index.churned_keys(3) == [b"4"]
    finally:
        disk.remove()
