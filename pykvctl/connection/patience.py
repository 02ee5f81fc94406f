"""The deadline of a call that works through a member's whole store."""

import time
from collections.abc import Iterable

from pykvctl.connection.endpoints import Endpoint
from pykvctl.errors import RequestError
from pykvctl.session import Session
from pykvd.client.errors import Unavailable
from pykvd.common.etcd.methods import STATUS
from pykvd.pb import rpc_pb2 as rpc

#: Even a busy member with small keys gets through this much of its store in a second.
BYTES_PER_S = 2_000_000
#: Between two rounds of asking for the store's size.
PAUSE_S = 0.1


def store_timeout_s(
    session: Session, endpoints: Iterable[Endpoint], *, needs_leader: bool = False
) -> float:
    """The user's timeout; else the default, plus time for the store of a member that answers.

    Waits for such a member for the default timeout.
    """
    usual = session.full_timeout_s
    if "command_timeout" in session.given or session.environ.get("ETCDCTL_COMMAND_TIMEOUT"):
        return usual
    direct = [each for each in endpoints if not each.remote]
    deadline = time.monotonic() + usual
    while direct and time.monotonic() < deadline:
        for endpoint in direct:
            try:
                status = session.client.only(endpoint).ask_once(STATUS, rpc.StatusRequest(), usual)
            except RequestError as error:
                if not error.is_a(Unavailable):
                    return usual  # it answers, but does not tell its size
            else:
                if status.leader or not needs_leader:
                    return usual + status.dbSize // BYTES_PER_S
        time.sleep(PAUSE_S)
    return usual
