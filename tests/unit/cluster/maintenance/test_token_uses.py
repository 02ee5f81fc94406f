"""What a member takes from the tokens in use at another one."""

import asyncio
from types import SimpleNamespace

from pykvd.cluster.maintenance.token_uses import TokenUses
from pykvd.cluster.node.peers import Peers
from pykvd.store.auth.tokens import SimpleTokens

TOKEN = "letters.1"


class Member:
    def __init__(self, member_id, revision=1):
        self.now = asyncio.get_running_loop().time
        local = SimpleNamespace(
            member_id=member_id, membership=SimpleNamespace(members={1: 0, 2: 0})
        )
        self.auth = SimpleNamespace(enabled=True, revision=revision)
        self.tokens, self.peers = SimpleTokens(300, self.now), Peers(local, str)
        self.uses = TokenUses(local, self.peers, self.auth, self.tokens)

    async def call(self, _member, kind, payload, _seconds):
        return await self.peers.respond(kind, payload)

    async def ask(self, other):
        """Returns the tokens in use, with the seconds since their last use."""
        self.peers.network = other
        await self.uses.start()
        self.uses.stop()
        return {token: ago for ago, token, _ in self.tokens.uses(300)}


def source():
    member = Member(1)
    member.tokens.learn(TOKEN, "ann", member.now() - 100, may_add=True)
    return member


async def test_a_peers_unknown_tokens_are_adopted_only_at_the_same_auth_revision():
    lagging, member = source(), Member(2, revision=2)
    assert not await member.ask(lagging)
    lagging.auth.revision = 2
    assert TOKEN in await member.ask(lagging)
    assert member.tokens.find(TOKEN, 2).user == "ann"


async def test_a_member_refetches_all_auth_tokens_from_its_peer_after_its_own_were_cleared():
    other, member = source(), Member(2)
    await member.ask(other)
    member.tokens.forget_all()
    assert TOKEN in await member.ask(other)


async def test_sharing_a_token_with_a_peer_or_replaying_its_login_does_not_renew_it():
    other, member = source(), Member(2)
    other.tokens.assign("ann", "replayed", 2)
    assert list(await member.ask(other)) == [TOKEN]
    assert (await other.ask(member))[TOKEN] >= 100
