"""Asks the other members which simple tokens are in use, so that these stay valid here too.

Nothing of it is in the log. A member that has restarted, or installed a snapshot, asks for all.
"""

import asyncio
import json
from math import inf

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import RpcError
from pykvd.common.steps import STEP
from pykvd.store.auth.store import AuthStore
from pykvd.store.auth.tokens import SimpleTokens

#: The peer call that asks which simple tokens were used in the last so many seconds, given in
#: decimal. The response has the auth revision and `SimpleTokens.uses`.
TOKEN_USES = "token-uses"  # noqa: S105 - no secret
#: The longest time, in seconds, between two polls of the members for used tokens, and the timeout
#: of each call.
INTERVAL_S = TIMEOUT_S = 1.0
#: The most tokens in one response to a peer; the most recently used tokens are sent.
MAX_USES = 50_000


class TokenUses(PeriodicTask):
    """Exchanges the recent uses of simple tokens with the other members, while auth is on."""

    def __init__(
        self, local: LocalMember, peers: Peers, auth: AuthStore, tokens: SimpleTokens
    ) -> None:
        super().__init__()
        self._local = local
        self._peers = peers
        self._auth = auth
        self._tokens = tokens
        self._now = asyncio.get_running_loop().time
        #: By member, the time up to which its token uses are known. Cleared when the local tokens
        #: are reset.
        self._known: dict[int, float] = {}
        self._resets = tokens.resets
        peers.serve(TOKEN_USES, self._respond)

    async def start(self) -> None:
        """Fetch the tokens in use before the first client comes, and keep polling the members."""
        self._every(min(INTERVAL_S, self._tokens.ttl / 4), self._round)
        await self._round()

    async def _round(self) -> None:
        if self._resets != self._tokens.resets:
            self._resets = self._tokens.resets
            self._known = {}
        if self._auth.enabled:
            others = self._local.membership.members.keys() - {self._local.member_id}
            await asyncio.gather(*map(self._ask, others))

    async def _ask(self, member: int) -> None:
        asked = self._now()
        known = self._known
        seconds = asked - known.get(member, -inf) + TIMEOUT_S
        try:
            response = await self._peers.call(member, TOKEN_USES, b"%f" % seconds, TIMEOUT_S)
        except RpcError:
            return
        revision, uses = json.loads(response)
        same_auth_revision = revision == self._auth.revision
        for start in range(0, len(uses), STEP):
            # Add unknown tokens only while both members have the same auth revision. Otherwise an
            # unknown token may be one that was revoked here.
            same_auth_revision = same_auth_revision and revision == self._auth.revision
            for ago, token, user in uses[start : start + STEP]:
                # Date the use from when the request was sent. Otherwise each exchange between
                # members would make the use a little later, and so keep an unused token alive.
                self._tokens.learn(token, user, asked - ago, may_add=same_auth_revision)
            await asyncio.sleep(0)
        if same_auth_revision:
            known[member] = asked

    async def _respond(self, payload: bytes) -> bytes:
        uses = self._tokens.uses(float(payload))
        if len(uses) > MAX_USES:
            uses = sorted(uses)[:MAX_USES]
        return json.dumps([self._auth.revision, uses]).encode()
