"""Applies `startup_policy` to a member with data: before it votes or leads, and while it runs.

`peer_poller` collects the reports on which the policy decides.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot import relations, startup_policy
from pykvd.common.cycles import no_callback
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.files import durable, layout
from pykvd.common.hints import hint_field
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.timer_coalescing import on_beat
from pykvd.server.forming.bootstrap import refusal_of
from pykvd.server.forming.peer_poller import INTERVAL, PeerPoller
from pykvd.store.datadir.founding import BOOTSTRAP_ENTRY
from pykvd.store.datadir.known_cluster import KnownCluster, OldCopy

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.cluster.autopilot.reports import MemberState
    from pykvd.cluster.node.event_log import EventLog
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.config import Config
    from pykvd.raft import RawNode

# The fewest seconds between rounds of polling before a member's first vote.
BLANK_INTERVAL = 0.05
#: Seconds between two decisions of a member that may not campaign yet.
ABSTAINING_INTERVAL = 0.05
#: Longest time, in seconds, between two log lines about members that do not respond.
SILENCE_MAX = 600.0

_ASKING = "asking the other members"

_log = get_logger("bootstrap")


class Controls(NamedTuple):
    """The actions by which the split-brain guard makes its member campaign, leave or fail."""

    campaign: Callable[[], None]
    process: Callable[[], None]
    """Sends what Raft has ready."""
    leave: Callable[[], None]
    fail: Callable[[BaseException], None]
    replace_identity: Callable[[], Awaitable[None]]


class SplitBrainGuard:
    """Stops this member if its peers show that it was removed, cloned or rolled back.

    It also keeps the member from campaigning until `poller` has asked them. Create it before the
    member serves its peers.
    """

    def __init__(
        self,
        local: LocalMember,
        peers: Peers,
        config: Config,
        poller: PeerPoller,
        *,
        raft: RawNode,
        event_log: EventLog,
        controls: Controls,
    ) -> None:
        self._local = local
        self._peers = peers
        self._config = config
        self.poller = poller
        self._raft = raft
        self._event_log = event_log
        self._controls = controls
        self._repeats = Repeats()
        self._now = asyncio.get_running_loop().time
        self._begun = self._now()
        self._task: asyncio.Task[None] | None = None
        self._splitting: asyncio.Task[None] | None = None
        self._is_blank = self._raft.log_state().last == BOOTSTRAP_ENTRY
        self._old_copy = OldCopy(local.directory)
        if config.force_new_cluster:
            self._old_copy.forget()
            (local.directory / layout.RESTORED_ALONE).unlink(missing_ok=True)
        self._was_restored_alone = (local.directory / layout.RESTORED_ALONE).exists()
        self._memory = KnownCluster(local.directory) if self._is_blank else self._old_copy
        self._remembered = self._memory.refusal()

    async def confirm(self) -> None:
        """Wait until the member may vote. Raises ForgottenError, BootstrapError, RpcError."""
        self._begun = self._now()
        silence = 1.0
        while self._is_blank or self._remembered:
            await self.poller.ask(self.poller.initial_urls())
            decision = self._decide()
            self._event_log.abstaining = ""
            if isinstance(decision, startup_policy.Stop):
                raise self._end(decision) or Failure.STOPPED.error()
            if not isinstance(decision, startup_policy.Wait):
                self._note_lone_restore()
                self._is_blank = False
                self._memory = self._old_copy
                return
            waited = self._now() - self._begun
            if decision.with_other_data:
                # /health and the error of a start that times out show this reason.
                self._event_log.abstaining = decision.reason
            if decision != startup_policy.LISTENING and waited >= silence:
                self._tell_wait(decision)
                silence = waited + min(waited, SILENCE_MAX)
            await asyncio.sleep(min(max(BLANK_INTERVAL, waited / 10), INTERVAL))

    def _tell_wait(self, wait: startup_policy.Wait) -> None:
        """Log why this member does not vote yet."""
        if wait.with_other_data:
            from pykvd.server.forming.advice import beside_other_data  # noqa: PLC0415

            way_out = beside_other_data(self._config, self.poller.own_state(), wait.with_other_data)
            _log.error(wait.reason, way_out=way_out)
        else:
            silent = [f"{url}: {text}" for url, text in self._event_log.unanswered.items()]
            _log.warn(wait.reason, no_answer=silent, **hint_field("\n".join(silent)))

    def _is_lone_restore(self) -> bool:
        is_new = self.poller.is_fresh or self._config.force_new_cluster
        has_peers = bool(self._config.join or self.poller.initial_urls())
        return self._is_blank and not is_new and self._local.alone and has_peers

    def _note_lone_restore(self) -> None:
        """Record on disk if this member was restored as a one-member cluster, though given peers.

        Its old cluster may only be down, and its first log entry ends all signs of the restore.
        """
        if self._is_lone_restore():
            durable.write_file(self._local.directory / layout.RESTORED_ALONE, b"")
            self._was_restored_alone = True

    def start(self) -> None:
        """Start polling the peers, and forbid campaigns until their responses show that it is safe.

        Call it before the node starts.
        """
        if self._peers.network:
            if not self.poller.has_asked and self.poller.has_others_to_ask:
                self._abstain(_ASKING)
            self.poller.on_call = self._follow_rule
            self._task = asyncio.get_running_loop().create_task(self._run())

    def stop(self) -> None:
        """Stop polling the other members."""
        self.poller.on_call = no_callback
        for task in filter(None, (self._task, self._splitting)):
            task.cancel()
        self._task = self._splitting = None

    async def _run(self) -> None:
        while True:
            begun = self._now()
            await self.poller.ask_if_due()
            self._follow_rule()
            await self._pause(begun + on_beat(begun, INTERVAL))

    async def _pause(self, until: float) -> None:
        """Wait for the next round of polling, checking meanwhile if the member may campaign."""
        while self._event_log.abstaining and self._now() + ABSTAINING_INTERVAL < until:
            await asyncio.sleep(ABSTAINING_INTERVAL)
            self._follow_rule()
        await asyncio.sleep(max(0.0, until - self._now()))

    def _decide(self) -> startup_policy.Decision:
        log = self._raft.log_state()
        disk = startup_policy.Data(
            self.poller.own_state(),
            last=log.last,
            is_blank=self._is_blank,
            is_changing=log.is_changing,
            joins=bool(self._config.join),
            is_fresh=self.poller.is_fresh,
            remembered=self._remembered,
            name=self._config.name,
            was_restored_alone=self._was_restored_alone or self._is_lone_restore(),
        )
        return startup_policy.decide(disk, self.poller.reports(self._now() - self._begun))

    def _follow_rule(self) -> None:
        if self.poller.is_replaying:
            return
        decision = self._decide()
        if isinstance(decision, startup_policy.Stop):
            self.stop()
            if error := self._end(decision):
                self._controls.fail(error)
        elif isinstance(decision, startup_policy.Wait):
            if decision.with_other_data and decision.reason != self._event_log.abstaining:
                self._tell_wait(decision)
            self._abstain(decision.reason)
            self._tell_doubt(decision)
        elif self.poller.has_asked:
            self._take_part()
            if isinstance(decision, startup_policy.Split) and not self._splitting:
                self._splitting = asyncio.create_task(self._split(decision.clone))

    def _take_part(self) -> None:
        if self._event_log.abstaining:
            self._abstain("")
            if len(self._local.membership.voters) == 1 and not self._local.is_learner:
                self._controls.campaign()
            self._controls.process()

    def _tell_doubt(self, wait: startup_policy.Wait) -> None:
        has_listened = self._now() - self._begun >= startup_policy.LISTEN
        if wait.successor and has_listened and self._repeats.wants(wait.successor.identity):
            from pykvd.server.forming.advice import beside_successor  # noqa: PLC0415

            text = "another cluster may have replaced this member's; starting no election"
            _log.warn(text, reason=beside_successor(self._config, wait.successor))

    async def _split(self, clone: MemberState) -> None:
        text = "another server runs on a copy of the same data; this one becomes another cluster"
        _log.warn(text, other=clone.describe())
        # An RpcError here means that the member is stopping.
        with suppress(RpcError):
            await self._controls.replace_identity()
        self._splitting = None

    def _abstain(self, reason: str) -> None:
        self._event_log.abstaining = reason
        self._raft.allow_campaigns(allowed=not reason)

    def _end(self, stop: startup_policy.Stop) -> Exception | None:
        """Make a removed member leave; record any other cause to stop, and return its error."""
        if stop.cause is not startup_policy.StopCause.REMOVED:
            return refusal_of(stop, self._memory)
        if relations.descends_from(stop.witness, self.poller.own_state()):
            from pykvd.server.forming.advice import beside_successor  # noqa: PLC0415

            self._event_log.replaced = beside_successor(self._config, stop.witness)
            self._event_log.successor = stop.witness.identity
        self._controls.leave()
        return None
