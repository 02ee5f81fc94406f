"""Chooses the timeout of a call, such as a defrag, that works through a member's whole store."""

import time
from collections.abc import Iterable

from pykvctl.connection.endpoints import Endpoint
from pykvctl.errors import RequestError
from pykvctl.session import Session
from pykvd.client.errors import Unavailable
from pykvd.common.etcd.methods import STATUS
from pykvd.pb import rpc_pb2 as rpc

#: Even a busy member with small keys processes this many bytes of its store per second.
BYTES_PER_S = 2_000_000
#: Seconds between two rounds of asking the endpoints for the store's size.
PAUSE_S = 0.1


def store_timeout_s(
    session: Session, endpoints: Iterable[Endpoint], *, needs_leader: bool = False
) -> float:
    """Return the timeout for a call whose duration grows with the store, such as a defrag.

    A timeout that the user has set is kept. Otherwise the default is extended by the size that a
    member reports; the wait for such a member lasts up to the default timeout.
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
                    # The member responds but does not tell its size, so keep the default timeout.
                    return usual
            else:
                if status.leader or not needs_leader:
                    return usual + status.dbSize // BYTES_PER_S
        time.sleep(PAUSE_S)
    return usual
