"""The deadline of a call that works through a member's whole store."""

from collections.abc import Iterable

from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.members import answers
from pykvctl.session import Session
from pykvd.common.etcd.methods import STATUS
from pykvd.pb import rpc_pb2 as rpc

#: Even a busy member with small keys gets through this much of its store in a second.
BYTES_PER_S = 2_000_000


def store_timeout_s(
    session: Session, endpoints: Iterable[Endpoint], *, needs_leader: bool = False
) -> float:
    """The user's timeout; else the default, plus time for the store of a member that answers."""
    usual = session.full_timeout_s
    if "command_timeout" in session.given or session.environ.get("ETCDCTL_COMMAND_TIMEOUT"):
        return usual
    direct = (each for each in endpoints if not each.remote)
    for status in answers(session.client, direct, STATUS, rpc.StatusRequest(), usual):
        if status.leader or not needs_leader:
            return usual + status.dbSize // BYTES_PER_S
    return usual
