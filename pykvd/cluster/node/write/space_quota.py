"""The space quota: refuses requests that would exceed it, and raises the NOSPACE alarm."""

from pykvd.cluster.node.responder import IGNORED
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.errors import Failure
from pykvd.common.logs import get_logger
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command

_log = get_logger("quota")


#: etcd's default, and the most that it recommends.
DEFAULT_BYTES = 2 << 30
RECOMMENDED_BYTES = 8 << 30


def _report(limit: int) -> None:
    """Log the quota at the start."""
    if limit <= 0:
        _log.info("disabled backend quota", quota_size_bytes=limit)
    elif limit > RECOMMENDED_BYTES:
        _log.warn(
            "quota exceeds the maximum value",
            quota_size_bytes=limit,
            quota_maximum_size_bytes=RECOMMENDED_BYTES,
        )
    else:
        usual = " with default value" if limit == DEFAULT_BYTES else ""
        _log.info(f"enabled backend quota{usual}", quota_size_bytes=limit)


class SpaceQuota:
    """Limits the store's file to `limit` bytes; 0 or less means no limit."""

    def __init__(self, member_id: int, applier: Applier, proposals: Proposals, limit: int) -> None:
        self._member_id = member_id
        self._applier = applier
        self._backend = applier.store.backend
        self._proposals = proposals
        self.limit = limit
        #: Size of the file when this member last raised the alarm; 0 if it never did.
        self.alarmed_at = 0.0
        _report(limit)

    def has_room(self, cost: int) -> bool:
        """Whether a request of this cost fits."""
        return self._backend.size + cost < self.limit or self.limit <= 0

    def check(self, cost: int) -> None:
        """Raise NO_SPACE if a request of this cost does not fit; cost 0 always fits."""
        if self._backend.size + cost < self.limit or self.limit <= 0 or not cost:
            return
        self._raise_alarm()
        raise Failure.NO_SPACE.error()

    def _raise_alarm(self) -> None:
        member = self._member_id
        if (member, rpc.NOSPACE) in self._applier.alarms:
            return
        request = rpc.AlarmRequest(
            memberID=member, action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.NOSPACE
        )
        self.alarmed_at = float(self._backend.size)
        _log.warn(
            "database space exceeded: compact, then defragment",
            size=self._backend.size,
            quota=self.limit,
        )
        self._proposals.propose(Command.ALARM, request.SerializeToString(), request, IGNORED)
