"""defrag: release unused space of the database, member by member."""

import time

from pykvctl.commands.data_dir import defragment_directory
from pykvctl.connection.cluster import CLUSTER, addressed_endpoints
from pykvctl.connection.patience import store_timeout_s
from pykvctl.connection.remote import ask
from pykvctl.errors import ReportedError, RequestError
from pykvctl.options.command import command, flag, lock_timeout
from pykvctl.session import Session
from pykvd.common.etcd.methods import DEFRAGMENT
from pykvd.common.flags.values import DATA_DIR
from pykvd.common.gotext.durations import format_duration
from pykvd.pb import rpc_pb2 as rpc


@command(
    "defrag",
    usage="defrag",
    short_help="Defragments the storage of the etcd members with given endpoints",
    help="With --data-dir it works on the directory of a member that does not run.",
    params=[CLUSTER],
)
@flag("--data-dir", type=DATA_DIR, default="", help="Data directory of a stopped member")
@lock_timeout
def defrag(session: Session, args: list[str], cluster: bool, data_dir: str) -> None:  # noqa: ARG001
    """Defragment one member after the other; the exit status shows failures."""
    if data_dir:
        defragment_directory(session, data_dir)
        return
    endpoints = addressed_endpoints(session, cluster=cluster)

    failed = False
    for endpoint in endpoints:
        started = time.monotonic_ns()
        client = session.client
        timeout_s = store_timeout_s(session, [endpoint])
        try:
            ask(client, endpoint, DEFRAGMENT, rpc.DefragmentRequest(), timeout_s)
        except RequestError as error:
            took = format_duration(time.monotonic_ns() - started)
            session.streams.error_line(
                f"Failed to defragment etcd member[{endpoint.text}]. took {took}. ({error})"
            )
            failed = True
        else:
            took = format_duration(time.monotonic_ns() - started)
            session.streams.line(
                f"Finished defragmenting etcd member[{endpoint.text}]. took {took}"
            )
    if failed:
        raise ReportedError
