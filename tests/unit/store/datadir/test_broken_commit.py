"""A commit that fails has taken changes that a later one would lack."""

from unittest.mock import Mock

from pykvd.store.datadir.committer import Committer


def test_a_commit_that_runs_out_of_memory_is_reported_once_and_stops_further_commits():
    backend = Mock(idle=True, pending_records=1, commit=Mock(side_effect=MemoryError))
    committer = Committer(backend, (0, 0), interval=60, limit=1, snapshot_count=9, advanced=Mock())
    committer.applied(1, 1, 0)
    committer.applied(2, 1, 0)
    assert (backend.commit.call_count, backend.on_failure.call_count) == (1, 1)
