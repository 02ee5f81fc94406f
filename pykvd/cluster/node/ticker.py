"""The node's periodic work, and elections that do not wait for a timeout."""

import asyncio
import math
from collections.abc import Callable

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.leader.leadership import Leadership
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.loop_steps import LoopSteps
from pykvd.common.timer_coalescing import on_beat


class Ticker:
    """Gives Raft a tick every heartbeat interval, and then calls `on_tick` with the loop's time."""

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        leadership: Leadership,
        loop_steps: LoopSteps,
        on_tick: Callable[[float], None],
    ) -> None:
        self._local = local
        self._config = local.config
        self._driver = driver
        self._leadership = leadership
        self._loop_steps = loop_steps
        self._on_tick = on_tick
        self._loop = asyncio.get_running_loop()
        self._timers: list[asyncio.TimerHandle] = []
        self._ticked = math.inf
        #: Ticks after the start in which to campaign at once: the others may start later.
        self._first_campaigns = 0
        #: Heartbeats that this member, as leader, sent an interval late or more.
        self.late_ticks = 0

    def start(self) -> None:
        """Begin to tick."""
        self.every(self._config.heartbeat_interval, self._tick, exact=True)

    def every(self, seconds: float, work: Callable[[], None], *, exact: bool = False) -> None:
        """Call `work` at an interval, until `stop`; unless `exact`, together with other timers."""

        def arm() -> asyncio.TimerHandle:
            delay = seconds if exact else on_beat(self._loop.time(), seconds)
            return self._loop.call_later(delay, fire)

        def fire() -> None:
            self._timers[slot] = arm()
            work()

        slot = len(self._timers)
        self._timers.append(arm())

    def stop(self) -> None:
        """End all periodic work."""
        for timer in self._timers:
            timer.cancel()

    def _tick(self) -> None:
        now, heartbeat = self._loop.time(), self._config.heartbeat_interval
        self.late_ticks += now - self._ticked > 2 * heartbeat and self._local.is_leader
        self._loop_steps.tick(now, now - self._ticked - heartbeat)
        self._ticked = now
        self._leadership.tick(now)
        self._driver.raft.tick()
        if self._first_campaigns:
            self._first_campaigns -= 1
            self.campaign()
        self._driver.process()
        self._on_tick(now)

    def call_first_election(self) -> None:
        """Spare a lone member, or a new cluster, the wait for an election timeout."""
        config, voters = self._config, self._local.membership.voters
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
