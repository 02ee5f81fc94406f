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

#: The peer call: seconds in decimal; the answer is the auth revision and `SimpleTokens.uses`.
TOKEN_USES = "token-uses"  # noqa: S105 - no secret
#: Most seconds between two rounds, and seconds to wait for an answer.
INTERVAL_S = TIMEOUT_S = 1.0
#: Most tokens in an answer; it has those that were used last.
MAX_USES = 50_000


class TokenUses(PeriodicTask):
    """Asks and answers while auth is on."""

    def __init__(
        self, local: LocalMember, peers: Peers, auth: AuthStore, tokens: SimpleTokens
    ) -> None:
        super().__init__()
        self._local = local
        self._peers = peers
        self._auth = auth
        self._tokens = tokens
        self._now = asyncio.get_running_loop().time
        #: By member: up to when its uses are known, as of `_resets`.
        self._known: dict[int, float] = {}
        self._resets = tokens.resets
        peers.serve(TOKEN_USES, self._answer)

    async def start(self) -> None:
        """Get the tokens in use before the first client comes, and go on asking."""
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
            answer = await self._peers.call(member, TOKEN_USES, b"%f" % seconds, TIMEOUT_S)
        except RpcError:  # also from releases before 0.5.0, which do not know this call
            return
        revision, uses = json.loads(answer)
        same_auth_revision = revision == self._auth.revision
        for start in range(0, len(uses), STEP):
            # At another auth revision, an unknown token may be one that was revoked here.
            same_auth_revision = same_auth_revision and revision == self._auth.revision
            for ago, token, user in uses[start : start + STEP]:
                # Counted from the question: a use must not get later on its way to and fro.
                self._tokens.learn(token, user, asked - ago, may_add=same_auth_revision)
            await asyncio.sleep(0)
        if same_auth_revision:
            known[member] = asked

    async def _answer(self, payload: bytes) -> bytes:
        uses = self._tokens.uses(float(payload))
        if len(uses) > MAX_USES:
            uses = sorted(uses)[:MAX_USES]
        return json.dumps([self._auth.revision, uses]).encode()
