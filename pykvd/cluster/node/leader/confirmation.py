"""Bounds how long a leader renews leases by itself (docs/adr/0018-fast-elections.md).

If a majority answers a heartbeat, any successor is elected after that heartbeat was sent, and adds
an election timeout to each lease. That covers the renewals of one election timeout from then.
"""

import asyncio
import math
import struct
from collections.abc import Sequence

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.local_member import LocalMember
from pykvd.raft import ReadState, Role

#: The part of an election timeout for which a confirmation holds; the rest is for clock drift.
VALID_SHARE = 2 / 3
#: The part after which the leader asks for the next one.
REPEAT_SHARE = 1 / 4

#: The term and the time of the request. It is longer than the context of a client's read.
_CONTEXT = struct.Struct(">Qd")


class Confirmation:
    """Keeps `LocalMember.confirmed_until` ahead with ReadIndex rounds, which need no disk."""

    def __init__(self, local: LocalMember, driver: RaftDriver) -> None:
        self._local = local
        self._raft = driver.raft
        self._process = driver.process_soon
        self._timeout = local.config.election_timeout
        self._now = asyncio.get_running_loop().time
        self._started = self._now()
        self._asked = -math.inf

    def request(self, now: float) -> None:
        """Ask a majority, if this member leads and it is time."""
        is_due = now - self._asked >= REPEAT_SHARE * self._timeout
        if is_due and self._raft.role is Role.LEADER and not self._local.alone:
            self._asked = now
            self._raft.read_index(_CONTEXT.pack(self._raft.term, now))
            self._process()

    def take(self, states: Sequence[ReadState]) -> list[ReadState]:
        """Record the answers to `request`, and return the others."""
        others = []
        for state in states:
            if len(state.context) != _CONTEXT.size:
                others.append(state)
                continue
            term, asked = _CONTEXT.unpack(state.context)
            if term == self._raft.term:
                self._local.confirmed_until = asked + VALID_SHARE * self._timeout
        return others

    def grace(self) -> float:
        """The seconds that this member, elected just now, adds to each lease."""
        if self._local.alone:
            return self._timeout
        # A leader of 0.4.0 may go on renewing for two election timeouts after our restart.
        return max(self._timeout, self._started + 2 * self._timeout - self._now())
