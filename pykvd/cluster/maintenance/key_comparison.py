"""Finds the members that have loaded another JWT key or backup key than this one.

Metrics need no login, and a fingerprint there would let anyone test guesses of a secret. So the
members compare on the peer port, and only the outcome is reported. A member sends a salted hash of
each key that it has, and the other one names the keys that do not match its own.
"""

import asyncio
import hmac
import json
import os
from collections.abc import Mapping

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd.errors import RpcError

#: The peer call that compares secret keys. The request is JSON of a salt and the keys' hashes by
#: flag; the response is a JSON list of the flags whose keys differ.
COMPARE_KEYS = "compare-keys"
#: Seconds between two comparisons of the members' keys, and the timeout of each call.
INTERVAL_S = 2.0
_SALT_BYTES = 16


class KeyComparison(PeriodicTask):
    """Regularly compares this member's JWT and backup keys with those of the other members."""

    def __init__(self, local: LocalMember, peers: Peers, keys: Mapping[str, bytes]) -> None:
        """Set up the comparison of secret keys with other members, and serve their requests.

        `keys` has the loaded keys by flag; the key of unencrypted backups is empty.
        """
        super().__init__()
        self._local = local
        self._peers = peers
        self._keys = keys
        #: By member and flag, whether that member's key differed from this member's in the last
        #: round.
        self.differs: dict[tuple[int, str], bool] = {}
        peers.serve(COMPARE_KEYS, self._respond)

    def start(self) -> None:
        """Start the periodic comparisons, if this member has loaded any key."""
        if any(self._keys.values()):
            self._every(INTERVAL_S, self._round)

    async def _round(self) -> None:
        others = sorted(self._local.membership.members.keys() - {self._local.member_id})
        responses = await asyncio.gather(*map(self._ask, others))
        self.differs = {
            (member, flag): flag in differing
            for member, differing in zip(others, responses, strict=True)
            if differing is not None
            for flag in self._keys
        }

    async def _ask(self, member: int) -> list[str] | None:
        """Return the flags whose keys differ at a member; None if it does not respond."""
        salt = os.urandom(_SALT_BYTES).hex()
        request = json.dumps([salt, self._hashes(salt)]).encode()
        try:
            response = await self._peers.call(member, COMPARE_KEYS, request, INTERVAL_S)
        except RpcError:
            return None
        return list(json.loads(response))

    async def _respond(self, request: bytes) -> bytes:
        salt, theirs = json.loads(request)
        # Compare only the keys that both members have. Other findings of the doctor report a member
        # that lacks JWTs or backups.
        differing = [
            flag
            for flag, own in self._hashes(salt).items()
            if flag in theirs and not hmac.compare_digest(own, theirs[flag])
        ]
        return json.dumps(differing).encode()

    def _hashes(self, salt: str) -> dict[str, str]:
        # Use the secret as the HMAC's message, not as its key, so that no hash is a valid JWT
        # signature.
        return {
            flag: hmac.digest(salt.encode(), key, "sha256").hex()
            for flag, key in self._keys.items()
        }
