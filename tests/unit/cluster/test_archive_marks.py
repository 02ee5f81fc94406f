"""A leader archives only after a majority has recorded that it may."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from pykvd.cluster.archiver.marks import MarkKeeper
from pykvd.common.etcd.errors import Failure
from pykvd.store.archive.names import Timeline

HISTORY = Timeline(1, 2, identity="cluster")


async def test_a_mark_that_only_a_minority_has_is_not_enough_at_a_retry(tmp_path):
    async def call(member, _kind, mark, _seconds):
        if member not in reachable:
            raise Failure.TIMEOUT.error()
        return mark

    source, reachable = Mock(), {2}
    source.local = Mock(directory=tmp_path, member_id=1)
    members = [SimpleNamespace(id=each, is_learner=False) for each in range(1, 6)]
    source.local.membership.in_order.return_value = members
    source.raft.status().last_index = source.committer.index = 9
    source.peers.call, source.applier.store.backend.read = call, AsyncMock()
    keeper = MarkKeeper(source)
    assert [await keeper.open(HISTORY) for _ in range(2)] == [False, False]
    reachable.add(3)
    assert await keeper.open(HISTORY)
    reachable.clear()
    assert await keeper.open(HISTORY, leads=False)  # the last member that stops
