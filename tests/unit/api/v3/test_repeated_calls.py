"""Calls that go to the leader, at moments that a real cluster reaches only by chance."""

import asyncio

import pytest

from pykvd.api.v3 import cluster
from pykvd.common.etcd.errors import Failure
from pykvd.store.membership import Member
from tests.unit.api.v3.secured import DENIED, OK, secured, verdict


@pytest.fixture
async def member(tmp_path):
    async with secured(tmp_path) as made:
        await made.root("Lease.LeaseGrant", ID=1, TTL=600)
        yield made


async def test_a_promotion_whose_response_was_lost_succeeds_on_the_internal_retry(
    member, monkeypatch
):
    members = member.node.local.membership.members
    monkeypatch.setitem(members, 7, Member(7, "", (), is_learner=True))

    async def promote(_payload):
        if not members[7].is_learner:
            raise Failure.MEMBER_NOT_LEARNER.error()
        members[7] = Member(7, "", ())
        raise Failure.STOPPED.error()

    member.node.peers.serve(cluster.PROMOTE, promote)
    for expected in (OK, Failure.MEMBER_NOT_LEARNER.text):
        assert verdict(await member.start("root", "Cluster.MemberPromote", ID=7)) == expected


async def test_a_renewal_succeeds_although_the_leader_steps_down_meanwhile(member):
    member.node.applier.lessor.leases[1].recording += 1  # so the renewal needs the log
    answer = member.start("root", "Lease.LeaseKeepAlive", ID=1)
    while not member.node.writes.proposals.queued:
        assert not answer.done()
        await asyncio.sleep(0)
    member.node.writes.proposals.drop_leader_proposals()
    assert verdict(await answer) == OK


async def test_keep_alive_at_a_lagging_follower_is_denied_if_the_lease_gained_a_forbidden_key(
    member, monkeypatch
):
    async def catch_up():
        member.node.applier.lessor.attach(1, b"of another user")

    with monkeypatch.context() as patch:
        patch.setattr(member.node.local, "leader", 2)
        patch.setattr(member.node.reads, "read_barrier", catch_up)
        assert verdict(await member.start("user", "Lease.LeaseKeepAlive", ID=1)) == DENIED
