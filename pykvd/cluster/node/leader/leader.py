"""Builds the parts of a leader, and hands leadership over on request or before a stop."""

import asyncio
from contextlib import suppress

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.leader.leadership import Leadership
from pykvd.cluster.node.leader.leases import Confirmation, LeaseKeeper
from pykvd.cluster.node.leader.quotas import QuotaKeeper
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.logs import get_logger
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command

#: Seconds that a stopping leader waits for another member to take over.
RESIGN_S = 0.5

_log = get_logger("node")


class LeaderParts:
    """Holds the leader's parts, and transfers leadership on request or before a stop.

    `leadership` makes the automatic transfers.
    """

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        applier: Applier,
        proposals: Proposals,
        leadership: Leadership,
    ) -> None:
        self.leadership = leadership
        self.confirmation = Confirmation(local, driver)
        self.leases = LeaseKeeper(
            applier.lessor,
            proposals.propose,
            lambda: local.keeps_leases,
            checkpoint_interval=local.config.checkpoint_interval,
            retry_after=local.config.request_timeout,
        )
        self.quotas = QuotaKeeper(applier.quotas, proposals.propose, lambda: local.keeps_leases)
        applier.quotas.on_exceeded = self.quotas.log_exceeded
        self._local = local
        self._driver = driver
        self._proposals = proposals
        self._pause = local.config.heartbeat_interval / 10
        #: Whether `resign` has failed already, so that one stop does not wait for it twice.
        self._deserted = False

    async def move_leader(self, target: int) -> None:
        """Hand leadership to another voter and wait until it leads. Raises RpcError."""
        local = self._local
        raft = self._driver.raft
        now = asyncio.get_running_loop().time
        if not local.is_leader:
            raise Failure.NOT_LEADER.error()
        if target not in raft.status().conf_state.voters:
            raise Failure.BAD_TRANSFEREE.error()
        if target == local.member_id:
            return
        raft.transfer_leader(target)
        self._driver.process()
        deadline = now() + local.config.request_timeout
        while local.leader != target:
            if now() > deadline:
                raise Failure.TRANSFER_TIMEOUT.error()
            await asyncio.sleep(self._pause)

    async def resign(self) -> None:
        """If this member leads, checkpoint the leases and transfer leadership to another voter."""
        local = self._local
        self.leadership.stopping = True
        if local.stopping or local.removed or self._deserted or not local.is_leader:
            return
        try:
            async with asyncio.timeout(None if local.alone else RESIGN_S):
                # The only member of a cluster lets its queued commands reach Raft before it stops.
                # Otherwise the final lease checkpoint would overtake them, and no other member is
                # there to finish them.
                while local.alone and self._proposals.queued:  # noqa: ASYNC110 - seldom, and short
                    await asyncio.sleep(self._pause)
                # Once the lease checkpoint is applied, so is every command that was proposed before
                # it.
                # The checkpoint is refused under the alarm CORRUPT; hand over anyway.
                with suppress(RpcError):
                    checkpoint = self.leases.last_checkpoint()
                    await self._proposals.execute(
                        Command.LEASE_CHECKPOINT, checkpoint, as_leader=True
                    )
                if target := self.leadership.best_successor():
                    await self.move_leader(target)
        except (RpcError, TimeoutError) as error:
            self._deserted = True
            reason = error.message if isinstance(error, RpcError) else "no majority answers"
            _log.warn("stopping without a clean hand-over", error=reason)

    def stay(self) -> None:
        """Undo `resign` when the member goes on running, so that it may lead and resign again."""
        self.leadership.stopping = self._deserted = False
