"""The leader revokes a lease only if its time is over at that moment, and only while it leads."""

import asyncio
from unittest.mock import patch

import pytest

from pykvd.cluster.node.leader.leases import CHECKPOINT_BATCH, EXPIRY_BATCH, LeaseKeeper
from pykvd.common.etcd.errors import Code
from pykvd.common.steps import STEP
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF
from pykvd.store.lessor import Lessor
from tests.unit.cluster.node.running import start_node, turn

TTL, RETRY, INTERVAL = 100, 7, 5


class Leader:
    """A keeper with the leases 1 to `count`, whose clock and log the test runs."""

    def __init__(self, count, ttl=TTL):
        self.now, self.leads, self.lessor = 0, True, Lessor(lambda *_: None)
        self.revoking, self.recorded = {}, {}
        for number in range(1, count + 1):
            self.lessor.grant(number, ttl, 0)
        self.lessor.promote(0, 0)
        with patch.object(asyncio.get_running_loop(), "time", lambda: self.now):
            self.keeper = LeaseKeeper(
                self.lessor,
                self._propose,
                lambda: self.leads,
                checkpoint_interval=INTERVAL,
                retry_after=RETRY,
            )

    def _propose(self, command, _payload, request, responder, *, as_leader, caller=None):
        assert as_leader  # the next leader has other clocks
        if command is Command.LEASE_REVOKE:
            assert caller == ITSELF
            assert request.ID not in self.revoking
            self.revoking[request.ID] = responder
        else:
            self.recorded |= {each.ID: each.remaining_TTL for each in request.checkpoints}

    async def expire_at(self, now):
        self.now = now
        self.keeper.expire()
        await turn()
        return list(self.revoking)

    async def apply_revokes(self):
        for number in list(self.revoking):
            self.lessor.revoke(number)
            self.revoking.pop(number).reply(b"")
        await turn()

    def happen(self, events, number):
        actions = {
            "revoked": lambda: self.lessor.revoke(number),
            "granted": lambda: self.lessor.grant(number, TTL, self.now),
            "renewed": lambda: self.lessor.checkpoint(number, 0, self.now),
            "deposed": lambda: setattr(self, "leads", False),
            "demoted": self.lessor.demote,
            "elected": lambda: self.lessor.promote(self.now, 0),
            "frozen": self.lessor.freeze,
            "stopped": self.keeper.stop,
        }
        for event in events.split():
            actions[event]()


NEW_CLOCK = ["revoked granted", "renewed", "demoted elected"]
MEANWHILE = ["", "revoked", "deposed", "demoted", "frozen", "stopped", *NEW_CLOCK]


async def test_the_leader_revokes_a_lease_exactly_at_its_expiry_and_only_once():
    leader = Leader(2)
    leader.lessor.renew(2, 1)
    assert await leader.expire_at(TTL - 0.01) == []
    assert await leader.expire_at(TTL) == [1]
    assert await leader.expire_at(TTL + 1) == [1, 2]


async def test_an_expired_lease_queued_behind_many_renewed_leases_is_revoked_in_the_same_check():
    leader = Leader(last := 2 * STEP + 1)
    await leader.expire_at(0)
    for number in range(1, last):
        leader.lessor.renew(number, 1)
    assert await leader.expire_at(TTL) == [last]


@pytest.mark.parametrize("events", MEANWHILE)
async def test_a_queued_revoke_of_an_expired_lease_is_dropped_if_the_lease_or_leader_has_changed(
    events,
):
    leader = Leader(last := EXPIRY_BATCH + 1)
    for _ in range(2):
        assert await leader.expire_at(TTL) == list(range(1, last))
    leader.happen(events, last)
    await leader.apply_revokes()
    assert list(leader.revoking) == ([] if events else [last])
    if events in NEW_CLOCK:
        assert await leader.expire_at(2 * TTL) == [last]


@pytest.mark.parametrize("events", MEANWHILE)
async def test_a_failed_revoke_is_retried_only_if_lease_and_leadership_are_unchanged(events):
    leader = Leader(1)
    await leader.expire_at(TTL)
    leader.happen(events, 1)
    leader.revoking.pop(1).fail(Code.UNAVAILABLE, "timed out")
    assert await leader.expire_at(TTL + RETRY - 0.01) == []
    assert await leader.expire_at(TTL + RETRY) == ([] if events else [1])


@pytest.mark.parametrize(
    ("ttl", "now", "recorded"),
    [(100, 9, {}), (100, 10, {1: 90}), (20, 4, {}), (20, 5, {1: 15}), (20, 15, {})],
)
async def test_a_lease_is_checkpointed_after_a_tenth_of_its_ttl_and_one_interval(
    ttl, now, recorded
):
    leader = Leader(1, ttl)
    leader.now = now
    leader.keeper.checkpoint()
    assert leader.recorded == recorded
    assert leader.lessor.leases[1].recorded == bool(recorded)  # a renewal then needs the log


@pytest.mark.parametrize("events", MEANWHILE)
async def test_a_lease_awaiting_its_checkpoint_is_skipped_if_it_or_the_leader_changes_meanwhile(
    events,
):
    leader = Leader(last := STEP + 1)
    await leader.expire_at(50)
    for number in range(1, last):
        leader.lessor.checkpoint(number, 50, 50)
    leader.keeper.checkpoint()
    leader.happen(events, last)
    await turn()
    assert leader.recorded == ({} if events else {last: 50})


async def test_one_round_checkpoints_at_most_one_batch_of_leases():
    leader = Leader(CHECKPOINT_BATCH + 2)
    await leader.expire_at(50)
    leader.lessor.renew(1, 50)
    leader.keeper.checkpoint()
    await turn()
    assert len(leader.recorded) == CHECKPOINT_BATCH


@pytest.mark.parametrize("leads", [True, False])
async def test_only_a_leader_checkpoints_all_leases_when_it_stops(leads):
    leader = Leader(count := STEP + 1)
    leader.now, leader.leads = 1, leads
    times = [each.remaining_TTL for each in leader.keeper.last_checkpoint().checkpoints]
    assert times == ([TTL - 1] * count if leads else [])


async def test_a_leader_manages_leases_only_after_applying_entries_of_earlier_terms(tmp_path):
    node, _ = await start_node(tmp_path)
    local, keeps = node.local, []
    for leader, behind in [(2, 0), (local.member_id, 1), (local.member_id, 0)]:
        local.leader, local.leads_from = leader, node.committer.index + behind
        keeps.append(local.keeps_leases)
    await node.stop()
    assert keeps == [False, False, True]
