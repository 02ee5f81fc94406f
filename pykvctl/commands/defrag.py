"""defrag: release unused space of the database, member by member."""

import time

from pykvctl.commands.data_dir import defragment_directory
from pykvctl.connection.cluster import CLUSTER, addressed_endpoints
from pykvctl.connection.members import survey
from pykvctl.connection.remote import ask
from pykvctl.connection.store_timeout import store_timeout_s
from pykvctl.errors import ReportedError, RequestError
from pykvctl.options.command import command, flag, lock_timeout
from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.client.services import rescue_reports
from pykvd.common.etcd.methods import DEFRAGMENT
from pykvd.common.flags.values import DATA_DIR
from pykvd.common.gotext.durations import format_duration
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

#: A data file that keeps this fraction of its size after a defrag has not noticeably shrunk.
KEPT = 0.9
FREED_LITTLE = (
    "that freed little: deleted keys and old values keep their space until a compaction, such as "
    "`pykvctl compaction --keep 1h`"
)


@command(
    "defrag",
    usage="defrag",
    short_help="Defragments the storage of the etcd members with given endpoints",
    help="With --data-dir it defragments a stopped member.",
    params=[CLUSTER],
)
@flag("--data-dir", type=DATA_DIR, default="", help="Data directory of a stopped member")
@lock_timeout
def defrag(session: Session, args: list[str], cluster: bool, data_dir: str) -> None:
    """Defragment one member after the other; the exit status shows failures."""
    if args:
        session.tell_people("defrag ignores arguments: use --endpoints, or --data-dir")
    if data_dir:
        defragment_directory(session, data_dir)
        return
    endpoints = addressed_endpoints(session, cluster=cluster)
    # The members' database sizes before the defrag are needed only for the advice that is printed
    # afterwards. That advice appears only on a terminal, so fetch the sizes only there.
    before = survey(session) if session.streams.stderr.isatty() else []

    failed = False
    for endpoint in endpoints:
        started = time.monotonic_ns()
        client = session.client
        timeout_s = store_timeout_s(session, [endpoint])
        try:
            with ProgressLine(session, f"defragmenting {endpoint.text}"):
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
    after = survey(session)
    if warning := next(rescue_reports.still_full(after), ""):
        session.warn(warning)
    elif before and after:
        _hint_at_the_rest(session, len(endpoints), before, after)


def _hint_at_the_rest(
    session: Session, done: int, before: list[pb.MemberStatus], after: list[pb.MemberStatus]
) -> None:
    """Hint at the further steps that free the disk space and let the cluster accept writes."""
    started = sum(bool(each.member.name) for each in after)
    if done < started:
        text = f"that was {done} of {started} members; `pykvctl defrag --cluster` does all"
        hint(session.streams, text)
    sizes = {each.member.ID: each.status.dbSize for each in before}
    if all(each.status.dbSize >= KEPT * sizes.get(each.member.ID, 0) for each in after):
        hint(session.streams, FREED_LITTLE)
    if rescue_reports.has_alarms(after):
        hint(session.streams, "if the alarm does not clear within seconds, `pykvctl alarm disarm`")
