"""The Quotas service: limits for key prefixes (`apply.quotas`)."""

from collections.abc import Iterator

from pykvd.api.v3.access import Access, Caller
from pykvd.api.v3.decode import decode
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.feature_level import FeatureLevel
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.methods import QUOTA_DELETE, QUOTA_LIST, QUOTA_SET
from pykvd.common.levels import Level
from pykvd.common.logs import get_logger
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import quota_pb2 as pb
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.apply.quotas import validate

_log = get_logger("quota")


class QuotaService:
    """The gRPC Quotas service: sets, deletes and lists the limits of key prefixes."""

    def __init__(
        self,
        applier: Applier,
        proposals: Proposals,
        reads: LocalReads,
        feature_level: FeatureLevel,
        access: Access,
    ) -> None:
        self._applier = applier
        self._proposals = proposals
        self._reads = reads
        self._feature_level = feature_level
        self._access = access
        self._tasks = CallTasks()

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {
            QUOTA_SET.path: self.set,
            QUOTA_DELETE.path: self.delete,
            QUOTA_LIST.path: self.list,
        }

    def set(self, call: Call, payload: bytes) -> None:
        """Create a quota, or replace its limits."""
        request = decode(pb.QuotaSetRequest, payload)
        caller = self._access.require_admin(call, "quota_set")
        validate(request)
        limits = {"max_bytes": request.max_bytes, "max_keys": request.max_keys}
        self._change(call, caller, Command.QUOTA_SET, request, **limits, warn=request.warn)

    def delete(self, call: Call, payload: bytes) -> None:
        """Remove a quota."""
        request = decode(pb.QuotaDeleteRequest, payload)
        caller = self._access.require_admin(call, "quota_delete")
        self._change(call, caller, Command.QUOTA_DELETE, request)

    def _change(
        self,
        call: Call,
        caller: Caller,
        command: Command,
        request: pb.QuotaSetRequest | pb.QuotaDeleteRequest,
        **logged: object,
    ) -> None:
        self._feature_level.require(Level.V0_3)
        self._proposals.admission.check_size(request.SerializeToString(), caller)

        async def work() -> None:
            response = await self._proposals.execute(command, request, caller, call)
            _log.info(
                "quota changed",
                action=command.name.lower(),
                user=caller.user if caller else "",
                peer=call.peer,
                prefix=request.prefix.decode(errors="backslashreplace"),
                **logged,
            )
            call.reply(response)

        self._tasks.run(call, work())

    def list(self, call: Call, payload: bytes) -> bytes | None:
        """List the quotas with their use, linearizably."""
        decode(pb.QuotaListRequest, payload)

        def read() -> bytes:
            caller = self._access.require_user(call, "quota_list")
            response = pb.QuotaListResponse(quotas=self._visible(caller))
            return self._applier.present_header() + response.SerializeToString()

        return self._reads.read(call, read)

    def _visible(self, caller: Caller) -> Iterator[pb.Quota]:
        """Yield the quotas that cover a key which the caller may access.

        A quota's usage is shown only if the caller may read its whole prefix.
        """
        grants = self._applier.auth.grants_of(caller) if caller else None
        for quota in self._applier.quotas.by_prefix.values():
            shown = quota.message(self._applier.store.revision)
            start = quota.prefix or b"\0"
            end = prefix_end(quota.prefix)
            if grants is None or grants.read.covers(start, end):
                yield shown
            elif grants.read.overlaps(start, end) or grants.write.overlaps(start, end):
                shown.used_bytes = 0
                shown.used_keys = 0
                shown.use_hidden = True
                yield shown
