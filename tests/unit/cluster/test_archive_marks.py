"""A leader archives only after a majority has recorded that it may."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from pykvd.cluster.archiver.archive_position import PositionKeeper
from pykvd.common.etcd.errors import Failure
from pykvd.store.archive.names import Timeline

HISTORY = Timeline(1, 2, identity="cluster")


def keeper_of(directory, reachable, voters, learners=0):
    """That of member 1; the learners have the last numbers."""

    async def call(member, _kind, mark, _seconds):
        if member not in reachable:
            raise Failure.TIMEOUT.error()
        return mark

    source, numbers = Mock(), range(1, voters + learners + 1)
    source.local = Mock(directory=directory, member_id=1)
    members = [SimpleNamespace(id=each, is_learner=each > voters) for each in numbers]
    source.local.membership.in_order.return_value = members
    source.raft.status().last_index = source.committer.index = 9
    source.peers.call, source.applier.store.backend.read = call, AsyncMock()
    return PositionKeeper(source)


@pytest.mark.parametrize(
    ("voters", "reachable", "is_enough"),
    [(1, (), True), (2, (), False), (2, (3, 4), False), (4, (2,), False), (4, (2, 3), True)],
)
async def test_a_leader_may_write_to_the_backup_archive_only_after_a_majority_records_its_position(
    tmp_path, voters, reachable, is_enough
):
    assert await keeper_of(tmp_path, reachable, voters, learners=2).open(HISTORY) is is_enough


async def test_retrying_does_not_let_a_leader_write_backups_while_only_a_minority_has_its_position(
    tmp_path,
):
    reachable = {2}
    keeper = keeper_of(tmp_path, reachable, voters=5)
    assert [await keeper.open(HISTORY) for _ in range(2)] == [False, False]
    reachable.add(3)
    assert await keeper.open(HISTORY)
    reachable.clear()
    assert await keeper.open(HISTORY, leads=False)  # the last member that stops
