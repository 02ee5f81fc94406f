"""The Migration service, by which `pykvctl migrate-from` fills this cluster (`apply.migration`)."""

from pykvd.api.v3.access import Access
from pykvd.api.v3.decode import decode
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.cluster.space.owner import Space
from pykvd.common.etcd import methods
from pykvd.common.levels import Level
from pykvd.common.logs import get_logger
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb.migration_pb2 import FillRequest, FillResponse
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command

#: What the log and the status say while the cluster is being filled.
MIGRATION_NOTICE = (
    "being filled by migrate-from: no lease expiry and no automatic compaction "
    "until a client writes or renews a lease"
)
#: Bytes of a request that are reserved for its other fields and the caller's identity.
_ENVELOPE_BYTES = 512

_log = get_logger("migration")


class MigrationService:
    """The Fill method, which writes migrated data."""

    def __init__(
        self,
        applier: Applier,
        proposals: Proposals,
        feature_level: FeatureLevel,
        space: Space,
        access: Access,
    ) -> None:
        self._applier = applier
        self._proposals = proposals
        self._feature_level = feature_level
        self._space = space
        self._access = access
        self._tasks = CallTasks()
        self._migration = applier.migration
        self._migration.changed = self._log_state
        if self._migration.active:
            self._log_state()

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {methods.MIGRATION_FILL: self.fill}

    def fill(self, call: Call, payload: bytes) -> None:
        """Propose a FILL."""
        request = decode(FillRequest, payload)
        caller = self._access.require_admin(call, "fill")
        self._feature_level.require(Level.V0_3)
        fits = self._space.admit(len(request.data))
        self._proposals.admission.check_size(payload, caller)
        most = self._proposals.admission.largest
        response = FillResponse(max_data_bytes=max(most // 2, most - _ENVELOPE_BYTES))

        async def work() -> None:
            if not fits:
                await self._space.make_room(len(request.data))
            header = await self._proposals.execute(Command.FILL, request, caller, call)
            call.reply(header + response.SerializeToString())

        self._tasks.run(call, work())

    def _log_state(self) -> None:
        revision = self._applier.store.revision
        if self._migration.active:
            _log.warn(MIGRATION_NOTICE, revision=revision)
        else:
            _log.info("the migration is over: leases expire again", revision=revision)
