"""A follower's renewals share a request, and the leader answers only those that need no waiting."""

import asyncio
from types import SimpleNamespace

import pytest

from pykvd.api.v3.renewals import Renewals
from pykvd.cluster.node.peers import CALLS_AT_ONCE
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.store.auth.identity import Identity
from tests.unit.api.v3.secured import WRITE, secured
from tests.unit.cluster.node.running import turn

OWN, FOREIGN, UNKNOWN = -1, 2, 3
TTL = 600


class Follower:
    """Forwards to a real leader, and knows nothing of its leases."""

    def __init__(self, leader):
        self.leader, self.sizes, self.error = leader, [], None
        self.link = asyncio.Event()
        self.link.set()
        self.user = Identity("user", leader.node.applier.auth.revision)
        self.renewals = Renewals(SimpleNamespace(leader=2, is_leader=False), None, self, None)
        self.forward = self.renewals.forward

    def serve(self, *_):
        pass

    async def try_at_leader(self, kind, request):
        self.sizes.append(request.count(b"user"))
        await self.link.wait()
        if self.error:
            raise self.error
        return await self.leader.node.peers.respond(kind, request)

    def renew(self, *leases):
        return asyncio.gather(*(self.forward(each, self.user) for each in leases))


@pytest.fixture
async def follower(tmp_path):
    async with secured(tmp_path) as leader:
        for lease, key in {OWN: b"own", FOREIGN: b"foreign"}.items():
            await leader.root("Lease.LeaseGrant", ID=lease, TTL=TTL)
            await leader.root("KV.Put", key=key, lease=lease)
        await leader.grant([(WRITE, b"own", b"")])
        yield Follower(leader)


async def test_a_batch_of_keep_alives_renews_only_existing_leases_that_the_user_may_access(
    follower,
):
    assert await follower.renew(FOREIGN, OWN, UNKNOWN) == [None, TTL, None]
    assert follower.sizes == [3]
    assert follower.leader.node.applier.lessor.renewed == 1


async def test_too_many_renewals_for_one_request_are_split_into_batches(follower):
    assert set(await follower.renew(*[OWN] * (CALLS_AT_ONCE + 1))) == {TTL}
    assert follower.sizes == [CALLS_AT_ONCE, 1]


async def test_a_keep_alive_forwarded_with_stale_auth_state_does_not_renew_the_lease(follower):
    await follower.leader.root("Lease.LeaseGrant", ID=UNKNOWN, TTL=TTL)
    assert await follower.forward(UNKNOWN, None) is None
    assert await follower.renew(UNKNOWN) == [TTL]
    await follower.leader.root("Auth.UserDelete", name="user")
    assert await follower.renew(UNKNOWN) == [None]


async def test_a_leader_with_unapplied_commits_renews_no_lease_in_a_forwarded_keep_alive_batch(
    follower,
):
    node = follower.leader.node
    node.writes.applying.block()
    put = follower.leader.start("root", "KV.Put", key=b"secret", lease=OWN)
    while node.raft.commit == node.committer.index:
        await turn()
    renewed = await follower.renew(OWN)
    node.writes.applying.unblock()
    await put
    assert renewed == [None]


async def test_a_batched_keep_alive_does_not_renew_a_lease_that_has_a_checkpointed_ttl(
    follower,
):
    follower.leader.node.applier.lessor.checkpoint(OWN, 5, asyncio.get_running_loop().time())
    assert await follower.renew(OWN) == [None]


async def test_renewals_fall_back_to_single_requests_if_the_leader_lacks_batching(follower):
    follower.error = RpcError(Code.UNIMPLEMENTED, "pykvd: unknown peer call")
    assert await follower.renew(OWN, OWN) == [None, None]


async def test_stopping_a_follower_ends_its_forwarded_keep_alives_without_renewing_the_lease(
    follower,
):
    follower.link.clear()
    renewed = follower.renew(OWN)
    await turn()
    follower.renewals.stop()
    assert await renewed == await follower.renew(OWN) == [None]


async def test_a_slow_or_cancelled_forwarded_keep_alive_does_not_block_other_keep_alives(follower):
    follower.link.clear()
    left, stays = follower.renew(OWN), follower.renew(OWN)
    await turn()
    left.cancel()
    later = follower.renew(OWN)
    while follower.sizes != [2, 1]:
        await turn()
    follower.link.set()
    assert await stays == await later == [TTL]
    with pytest.raises(asyncio.CancelledError):
        await left
