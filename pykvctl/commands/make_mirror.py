"""make-mirror: keep a copy of a cluster's keys in another cluster."""

import os
import sys
import threading
from typing import TYPE_CHECKING

from pykvctl.errors import BadArgumentsError, CommandError, ReportedError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.options.global_flags import GlobalFlags
from pykvctl.session import Session
from pykvctl.terminal.hints import hint
from pykvctl.terminal.streams import NO_READER
from pykvd.common.flags.values import BOOL, INT, PATH, STRING, UINT

if TYPE_CHECKING:
    from pykvctl.tasks.mirror import Mirror

REPORT_INTERVAL_S = 30.0


@command(
    "make-mirror",
    usage="make-mirror [options] <destination>",
    short_help="Makes a mirror at the destination etcd cluster",
    help="Copies all keys, then replicates changes until interrupted. With --bookmark it records\n"
    "its progress and resumes there after a restart; --rev starts from the given revision\n"
    "instead. It deletes a key only when it sees the source delete it, or with --prune.",
)
@flag("--prefix", type=STRING, default="", help="Key-value prefix to mirror")
@flag("--bookmark", type=STRING, default="", help="Destination key that records the progress")
@flag("--prune", type=BOOL, default=False, help="First delete the keys that the source lacks")
@flag("--rev", type=INT, default=0, help="Specify the kv revision to start to mirror")
@flag("--max-txn-ops", type=UINT, default=128, help="Maximum operations per transaction")
@flag("--dest-prefix", type=STRING, default="", help="Prefix in the destination cluster")
@flag("--no-dest-prefix", type=BOOL, default=False, help="Strip the prefix")
@flag("--dest-cert", type=PATH, default="", help="TLS certificate for the destination")
@flag("--dest-key", type=PATH, default="", help="TLS key for the destination")
@flag("--dest-cacert", type=PATH, default="", help="CA bundle to verify the destination with")
@flag("--dest-insecure-transport", type=BOOL, default=True, help="Plain text without TLS files")
@flag("--dest-user", type=STRING, default="", help="username[:password] for the destination")
@flag("--dest-password", type=STRING, default="", help="Password for the destination")
def make_mirror(session: Session, /, args: list[str], **flags: object) -> None:
    """Copy all keys, then mirror later changes, and regularly print how many keys were written."""
    if len(args) != 1:
        raise BadArgumentsError("make-mirror takes one destination argument")
    if flags["no_dest_prefix"] and flags["dest_prefix"]:
        raise BadArgumentsError(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        )
    destination = session.connect(
        session.reach(args[:1]),
        other_flags(session.flags, flags, "dest"),
        prompt="Destination Password: ",
    )
    source = session.client
    from pykvctl.tasks.mirror import Mirror  # noqa: PLC0415  # slow to import
    from pykvctl.tasks.mirror_bookmark import Bookmark  # noqa: PLC0415
    from pykvctl.tasks.mirror_route import Route  # noqa: PLC0415

    prefix = str(flags["prefix"])
    new_prefix = str(flags["dest_prefix"])
    if not new_prefix and not flags["no_dest_prefix"]:
        new_prefix = prefix
    ops_max = flags["max_txn_ops"]
    revision = flags["rev"]
    assert isinstance(ops_max, int)
    assert isinstance(revision, int)
    revision = revision if revision > 1 else 0
    route = Route(source, destination, os.fsencode(prefix), os.fsencode(new_prefix))
    key = os.fsencode(str(flags["bookmark"]))
    bookmark = Bookmark(destination, key) if key else None
    mirror = Mirror(
        route,
        ops_max or sys.maxsize,
        bookmark,
        session.warn,
        prunes=bool(flags["prune"]),
        # A script that uses only etcdctl's flags gets only what etcdctl prints.
        counts_leftovers=bool(bookmark) or session.is_for_people,
    )
    ended = threading.Event()
    threading.Thread(target=_report, args=(session, mirror, ended), daemon=True).start()
    try:
        mirror.run(revision)
    except RequestError as error:
        if error.code != "OutOfRange":
            raise
        if bookmark and bookmark.origin:
            raise CommandError(str(error), hint=mirror.way_out(revision)) from None
        # The source has compacted revisions that the mirror needs. Print the advice on how to
        # recover only on a terminal, because scripts written for etcdctl, or for a --bookmark key
        # that does not record the source cluster, expect the error alone.
        session.streams.error_line(f"Error: {error}")
        hint(session.streams, mirror.way_out(revision))
        raise ReportedError from None
    finally:
        ended.set()


def other_flags(flags: GlobalFlags, own: dict[str, object], side: str) -> GlobalFlags:
    """Return the global flags for a command's second cluster, from its `--SIDE-*` flags."""
    return flags._replace(
        cert=str(own[f"{side}_cert"]),
        key=str(own[f"{side}_key"]),
        cacert=str(own[f"{side}_cacert"]),
        insecure_transport=bool(own[f"{side}_insecure_transport"]),
        insecure_skip_tls_verify=False,
        user=str(own[f"{side}_user"]),
        password=str(own[f"{side}_password"]),
    )


def _report(session: Session, mirror: "Mirror", ended: threading.Event) -> None:
    """Print the number of keys written, every half minute."""
    while not ended.wait(REPORT_INTERVAL_S):
        try:
            session.streams.line(str(mirror.written))
        except BrokenPipeError:
            # Exit directly with the status of SIGPIPE: only the main thread could restore that
            # signal's default handling.
            os._exit(NO_READER)
        except OSError:
            pass  # Failing to print the counts (a full disk) must not stop the mirror.
