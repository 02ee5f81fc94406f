"""The Migration service, by which `pykvctl migrate-from` fills this cluster (`apply.migration`)."""

from contextlib import suppress

from pykvd.api.v3.access import Access, Caller
from pykvd.api.v3.decode import decode
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.cluster.space.admission import Space
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import MIGRATION_NOTICE, Code, RpcError
from pykvd.common.levels import Level
from pykvd.common.logs import get_logger
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb.migration_pb2 import FillRequest, FillResponse
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command

#: Bytes of a request that are reserved for its other fields and the caller's identity.
_ENVELOPE_BYTES = 512

_log = get_logger("migration")


class MigrationService:
    """Serves the gRPC method Fill, by which `migrate-from` writes another cluster's data here."""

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
        #: How often this process has seen a migration end.
        self._endings = 0
        self._migration.changed = self._note_state
        if self._migration.active:
            self._note_state()

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {methods.MIGRATION_FILL: self.fill}

    def fill(self, call: Call, payload: bytes) -> None:
        """Propose a FILL command, which begins, continues or finishes a migration."""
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
            if request.action == FillRequest.BEGIN:
                header = await self._begin(request, caller, call)
            else:
                header = await self._proposals.execute(Command.FILL, request, caller, call)
            call.reply(header + response.SerializeToString())

        self._tasks.run(call, work())

    async def _begin(self, request: FillRequest, caller: Caller, call: Call) -> bytes:
        """Begin or resume the migration, unless it has ended and leases exist. Raises RpcError.

        After the cut-over, leases expire in the abandoned source. Copying that would delete the
        locks that their holders now renew here. Without leases only a client's write can be harmed,
        and `migrate-from` finds that when it compares the keys.
        """
        had_ended = self._migration.has_ended
        if had_ended and self._applier.lessor.leases:
            raise _ended()
        endings = self._endings
        header = await self._proposals.execute(Command.FILL, request, caller, call)
        if self._endings != endings or (had_ended and self._applier.lessor.leases):
            # A migration ends when an ordinary client writes or uses a lease. That happened just
            # before this BEGIN request was applied and restarted the migration, so end it again
            # with a FINISH request.
            request.action = FillRequest.FINISH
            # The FINISH fails if the client's next request has already ended the migration again.
            with suppress(RpcError):
                await self._proposals.execute(Command.FILL, request, caller, call)
            raise _ended()
        return header

    def _note_state(self) -> None:
        revision = self._applier.store.revision
        if self._migration.active:
            _log.warn(MIGRATION_NOTICE, revision=revision)
        else:
            self._endings += 1
            _log.info("the migration is over: leases expire again", revision=revision)


def _ended() -> RpcError:
    # Report an ended migration as ALREADY_EXISTS, because every release of `pykvctl migrate-from`
    # stops at that code. It would keep copying after ABORTED, and also after FAILED_PRECONDITION,
    # which it takes to mean that the cluster's feature level is too low for Fill.
    return RpcError(
        Code.ALREADY_EXISTS,
        "pykvd: the migration to this cluster has ended, by --finish or because a client has "
        "written or used a lease here",
    )
