"""Measures the round trip to the other members, and compares their clocks with this one's."""

import asyncio
from collections.abc import Coroutine
from itertools import count
from time import perf_counter

from pykvd.cluster.node.clock import ClusterClock
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.common.errors import RpcError
from pykvd.common.histogram import Histogram, exponential

#: Seconds between two probes of a member (etcd's figure).
INTERVAL = 3.0
#: The same for the first rounds, until a majority agrees on the wall-clock time.
FIRST_INTERVAL = 0.3
FIRST_ROUNDS = 20
#: The peer call that a member answers at once, with its wall-clock time.
PING = "ping"
ROUND_TRIP_BOUNDS = exponential(0.0001, 2, 16)


class Prober:
    """Probes every other member regularly; `seconds` has the round trips by member."""

    def __init__(self, local: LocalMember, peers: Peers, clock: ClusterClock) -> None:
        self.seconds: dict[int, Histogram] = {}
        self._local = local
        self._peers = peers
        self._clock = clock
        self._tasks: list[asyncio.Task[None]] = []
        peers.serve(PING, self._pong)

    def start(self) -> None:
        """Begin to probe."""
        self._begin(self._run())

    def stop(self) -> None:
        """Stop probing."""
        for task in self._tasks:
            task.cancel()

    def _begin(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.append(task)
        task.add_done_callback(self._tasks.remove)

    async def _run(self) -> None:
        for number in count():
            # Rounds may overlap, so that a lost probe does not delay the next comparison.
            self._begin(self._round())
            await asyncio.sleep(FIRST_INTERVAL)
            agreed = self._clock.agreed or len(self._local.membership.members) == 1
            if agreed or number >= FIRST_ROUNDS:
                await asyncio.sleep(INTERVAL - FIRST_INTERVAL)

    async def _round(self) -> None:
        members = [each for each in self._local.membership.members if each != self._local.member_id]
        for gone in self.seconds.keys() - set(members):
            del self.seconds[gone]
        self._clock.compare((), len(members) + 1)
        clocks_ns: dict[int, int] = {}
        await asyncio.gather(*(self._probe(member, clocks_ns) for member in members))

    async def _probe(self, member: int, clocks_ns: dict[int, int]) -> None:
        """Probe a member, and add its clock to this round's input for `ClusterClock.compare`."""
        seconds = self.seconds.setdefault(member, Histogram(ROUND_TRIP_BOUNDS))
        clock = self._clock
        started, sent_ns = perf_counter(), clock.elapsed_ns()
        try:
            answer = await self._peers.call(member, PING, b"", INTERVAL)
        except RpcError:
            return
        seconds.observe(perf_counter() - started)
        # Earlier versions answer without a time.
        if answer:
            answered_ns = (sent_ns + clock.elapsed_ns()) // 2
            clocks_ns[member] = int.from_bytes(answer, "big") - answered_ns
            clock.compare(clocks_ns.values(), len(self._local.membership.members))

    async def _pong(self, _payload: bytes) -> bytes:
        return self._clock.own_ns().to_bytes(8, "big")
