"""Measures the round trip to the other members, and compares their clocks with this one's."""

import asyncio
from contextlib import suppress
from itertools import count

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.node.clock import ClusterClock
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd.errors import RpcError
from pykvd.common.histogram import Histogram, exponential

#: Seconds between two round-trip probes of a member (etcd's figure).
INTERVAL = 3.0
#: Seconds between the first probes after a start, until a majority agrees on the wall-clock time.
FIRST_INTERVAL = 0.3
FIRST_ROUNDS = 20
#: Seconds that a start waits for a majority to agree on the time; such a majority may not exist.
AGREEMENT_TIMEOUT_S = 1.0
#: The peer call that a member answers at once, with its wall-clock time.
PING = "ping"
ROUND_TRIP_BOUNDS = exponential(0.0001, 2, 16)


class Prober(PeriodicTask):
    """Pings every other member regularly, to measure round trips and compare clocks.

    `seconds` has the round trips by member.
    """

    def __init__(self, local: LocalMember, peers: Peers, clock: ClusterClock) -> None:
        super().__init__()
        self.seconds: dict[int, Histogram] = {}
        self._local = local
        self._peers = peers
        self._clock = clock
        #: Each other member's wall-clock time minus this member's monotonic time, in nanoseconds.
        self._clocks_ns: dict[int, int] = {}
        self._settled = asyncio.Event()
        peers.serve(PING, self._pong)

    async def start(self) -> None:
        """Start probing, and wait briefly for the clock comparison, to date first writes right."""
        self._spawn(self._run())
        with suppress(TimeoutError):
            async with asyncio.timeout(AGREEMENT_TIMEOUT_S):
                await self._settled.wait()

    async def _run(self) -> None:
        for number in count():
            # Rounds of probes may overlap, so that a lost probe does not delay the next clock
            # comparison.
            self._spawn(self._round())
            await asyncio.sleep(FIRST_INTERVAL)
            if self._settled.is_set() or number >= FIRST_ROUNDS:
                await asyncio.sleep(INTERVAL - FIRST_INTERVAL)

    async def _round(self) -> None:
        members = [each for each in self._local.membership.members if each != self._local.member_id]
        for gone in self.seconds.keys() - set(members):
            del self.seconds[gone]
            self._clocks_ns.pop(gone, None)
        # Until a majority agrees on the time, clock readings from earlier rounds count too: each
        # round may miss some members.
        if self._clock.agreed:
            self._clocks_ns.clear()
        self._compare()
        await asyncio.gather(*map(self._probe, members))

    async def _probe(self, member: int) -> None:
        seconds = self.seconds.setdefault(member, Histogram(ROUND_TRIP_BOUNDS))
        clock = self._clock
        started = perf_counter()
        sent_ns = clock.elapsed_ns()
        try:
            response = await self._peers.call(member, PING, b"", INTERVAL)
        except RpcError:
            return
        seconds.observe(perf_counter() - started)
        responded_ns = (sent_ns + clock.elapsed_ns()) // 2
        self._clocks_ns[member] = int.from_bytes(response, "big") - responded_ns
        self._compare()

    def _compare(self) -> None:
        members = len(self._local.membership.members)
        self._clock.compare(self._clocks_ns.values(), members)
        if self._clock.agreed or members == 1:
            self._settled.set()

    async def _pong(self, _payload: bytes) -> bytes:
        return self._clock.own_ns().to_bytes(8, "big")
