"""Runs the node's periodic work, and starts elections that need not wait for a timeout."""

import asyncio
import math
from collections.abc import Callable

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.leader.leadership import Leadership
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.loop_steps import LoopSteps
from pykvd.common.timer_coalescing import on_beat

#: Seconds between the Raft ticks of an idle lone member; other timers wake it that often anyway.
IDLE_TICK_S = 0.25


class Ticker:
    """Gives Raft a tick every heartbeat interval, and then calls `on_tick` with the loop's time.

    Ticks are rarer while `is_idle()`.
    """

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        leadership: Leadership,
        loop_steps: LoopSteps,
        on_tick: Callable[[float], None],
        is_idle: Callable[[], bool],
    ) -> None:
        self._local = local
        self._config = local.config
        self._driver = driver
        self._leadership = leadership
        self._loop_steps = loop_steps
        self._on_tick = on_tick
        self._is_idle = is_idle
        self._loop = asyncio.get_running_loop()
        self._timers: list[asyncio.TimerHandle] = []
        self._due = math.inf
        #: The number of ticks after the start of a new cluster in which this member still campaigns
        #: at once. One attempt is not enough, because the other members may start later.
        self._first_campaigns = 0
        #: The number of heartbeats that this member, as leader, sent an interval late or more.
        self.late_ticks = 0

    def start(self) -> None:
        """Start the timer that gives Raft its ticks."""
        self._repeat(self._until_tick, self._tick)

    def every(self, seconds: float, work: Callable[[], None], *, exact: bool = False) -> None:
        """Call `work` every `seconds` until `stop`, aligned with other timers unless `exact`."""
        self._repeat(lambda: seconds if exact else on_beat(self._loop.time(), seconds), work)

    def _repeat(self, delay: Callable[[], float], work: Callable[[], None]) -> None:
        def fire() -> None:
            self._timers[slot] = self._loop.call_later(delay(), fire)
            work()

        slot = len(self._timers)
        self._timers.append(self._loop.call_later(delay(), fire))

    def stop(self) -> None:
        """Cancel Raft's ticks and all other periodic work of the node."""
        for timer in self._timers:
            timer.cancel()

    def _until_tick(self) -> float:
        """Note how late the present tick is, and return the seconds until the next."""
        now = self._loop.time()
        seconds = self._config.heartbeat_interval
        if now - self._due > seconds and self._local.is_leader:
            self.late_ticks += 1
        self._loop_steps.tick(now, now - self._due)
        if seconds < IDLE_TICK_S and self._is_idle():
            seconds = on_beat(now, IDLE_TICK_S)
        self._due = now + seconds
        return seconds

    def _tick(self) -> None:
        now = self._loop.time()
        self._leadership.tick(now)
        self._driver.raft.tick()
        if self._first_campaigns:
            self._first_campaigns -= 1
            self.campaign()
        self._driver.process()
        self._on_tick(now)

    def call_first_election(self) -> None:
        """Campaign at once in a lone member or a new cluster, to save an election timeout."""
        config = self._config
        voters = self._local.membership.voters
        if self._local.alone:
            self._driver.raft.campaign()
        elif not any(each.started for each in voters) and self._local.member_id == min(voters).id:
            self._first_campaigns = round(config.election_timeout / config.heartbeat_interval)
        self._driver.process()

    def campaign(self) -> None:
        """Start an election now instead of after a timeout, if no leader is known.

        It does nothing in the first election timeout of a term: it would end that term's election.
        """
        local = self._local
        electing = self._loop.time() < local.term_began + self._config.election_timeout
        if not (local.leader or electing or local.stopping or self._leadership.reluctant):
            self._driver.raft.campaign()
            self._driver.process()
