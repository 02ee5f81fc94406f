"""Proposes the first commands of a starting member: the cluster's identity, and its own name."""

import asyncio

from pykvd.cluster.node.feature_level import FeatureLevel, random_identity
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.etcd.errors import RpcError
from pykvd.common.hints import hint_field
from pykvd.common.levels import HIGHEST
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.cluster_state import Skip, identity_request, split_identity
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.committer import Committer

_log = get_logger("node")


class Publisher:
    """Publishes the cluster's identity and this member's name through Raft.

    Each method returns when its command is applied, and raises RpcError if the member stops.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        committer: Committer,
        feature_level: FeatureLevel,
    ) -> None:
        self._local = local
        self._store = applier.store
        self._recoveries = applier.recoveries
        self._proposals = proposals
        self._committer = committer
        self._feature_level = feature_level

    async def offer_identity(self) -> None:
        """Propose a random identity for the cluster, which only a new cluster adopts.

        In a restored cluster, the command that proposes the identity also makes the store jump past
        all revisions that the old cluster may have given out (`apply/recoveries.py`). While the
        command is in flight, the leader raises the cluster's feature level if it can.
        """
        is_settled = self._local.identity and self._local.level >= HIGHEST
        if is_settled and not self._recoveries.is_just_restored:
            return
        await self._offer()
        if self._recoveries.is_just_restored:
            # The revision has not jumped. The command may have been applied while the cluster still
            # had the backup's feature level (`common/levels.py`), too low for the jump. By now the
            # leader has proposed a higher level if it can, so propose the command again.
            await self._offer()
        if not self._feature_level.started:
            # Get the identity onto disk before the name is published: peers refuse a member that
            # has published its name and lacks the identity.
            await self._committer.flush()

    async def _offer(self) -> None:
        machine = self._local.machine
        skip = None
        if self._recoveries.is_just_restored:
            clock = self._recoveries.clock_to_propose(machine.time_ns())
            skip = Skip(clock, restored=self._store.revision)
        await self._publish(identity_request(random_identity(machine.rng), skip=skip))

    async def replace_identity(self) -> None:
        """Give a lone member's cluster a new identity, to tell it apart from its clone."""
        identity = split_identity(self._local.identity, random_identity(self._local.machine.rng))
        await self._publish(identity_request(identity, replaces=True))
        await self._committer.flush()

    async def publish_name(self) -> None:
        """Publish this member's name and client URLs to the cluster."""
        local = self._local
        config = self._local.config
        self._warn_of_new_name()
        await self._publish(
            rpc.Member(ID=local.member_id, name=config.name, clientURLs=config.client_urls)
        )
        if not local.identity:
            await self._committer.flush()
        self._feature_level.published()
        _log.info(
            "published local member to cluster through raft",
            local_member_id=f"{local.member_id:x}",
            cluster_id=f"{local.cluster_id:x}",
            cluster_identity=local.identity,
            feature_level=int(local.level),
            publish_timeout=f"{config.request_timeout:g}s",
        )

    async def _publish(self, member: rpc.Member) -> None:
        repeats = Repeats()
        now = asyncio.get_running_loop().time
        while True:
            deadline = now() + self._local.config.request_timeout
            try:
                await self._proposals.execute(Command.PUBLISH, member)
                return
            except RpcError as error:
                if self._local.stopping:
                    raise
                # Log only a failure at the deadline. An earlier failure just means that a snapshot
                # or a new leader dropped the proposal.
                if now() >= deadline and repeats.wants(error.message):
                    text = "failed to publish local member to cluster"
                    # Give no hint about wrong URLs if a leader has reached this member: then the
                    # URLs are right, and the member may only be catching up.
                    hint = {} if self._local.leader_changes else hint_field(text)
                    _log.warn(text, error=error.message, **hint)

    def _warn_of_new_name(self) -> None:
        """Warn if the cluster knows this member by another name, which will be replaced."""
        local = self._local
        known = local.membership.members.get(local.member_id)
        if known and known.name not in ("", local.config.name):
            _log.warn(
                "the data directory is that of a member with another name; renaming the member",
                local_member_id=f"{local.member_id:x}",
                known_as=known.name,
                name=local.config.name,
            )
