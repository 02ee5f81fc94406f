"""lock: hold a lock while a command runs, or until interrupted."""

import os
from typing import TYPE_CHECKING

from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.terminal.interrupts import uninterrupted
from pykvctl.terminal.platforms import own_status
from pykvctl.terminal.programs import run_program
from pykvd.common.flags.values import SECONDS

if TYPE_CHECKING:
    from pykvctl.tasks.locking import Held

DEFAULT_TTL_S = 10
# The TTL of the lock's lease, in seconds, if --ttl is zero or negative.
SESSION_TTL_S = 60
EXPIRED = "session expired"


@command(
    "lock",
    usage="lock <lockname> [exec-command arg1 arg2 ...]",
    short_help="Acquires a named lock",
    help="The command gets ETCD_LOCK_KEY and ETCD_LOCK_REV; its flags must follow '--'.\n"
    "The lock is released when it exits; without a command, on Ctrl-C. If the lock is lost,\n"
    "the command and its children get SIGTERM, then SIGKILL after 5 seconds, and the exit\n"
    "status is 1.",
)
@flag("--ttl", type=SECONDS, default=DEFAULT_TTL_S, help="timeout for session")
def lock(session: Session, args: list[str], ttl: int) -> None:
    """Acquire a lock, keep it while a command runs or until Ctrl-C, and release it."""
    if not args:
        raise BadArgumentsError(
            "lock takes a lock name argument and an optional command to execute"
        )
    client = session.client
    from pykvctl.tasks.locking import hold  # noqa: PLC0415  # slow to import
    from pykvd.client.locks.mutex import holder_value  # noqa: PLC0415  # slow to import

    def use(held: "Held") -> None:
        if len(args) > 1:
            _run(session, args[1:], held)
            return
        # Do not print the key's value, which names the lock's holder. etcdctl leaves that value
        # empty, so scripts written for etcdctl take the whole output as the lock's key.
        held.found.kvs[0].ClearField("value")
        session.printer.get(held.found)
        held.wait_lost()
        raise CommandError(EXPIRED)

    # The server of a `pykvd.open` directory frees a lock as soon as the process that owns it has
    # ended. Register this process as the owner only if it runs no command under the lock, because
    # the command may outlive this process and still need the lock.
    if session.attachment and len(args) == 1:
        client.engine.on_owned = session.attachment.owned_locks.add
    hold(
        client,
        os.fsencode(args[0]),
        ttl if ttl > 0 else SESSION_TTL_S,
        holder_value(),
        use,
        lost=EXPIRED,
        tell=session.tell_people,
    )


def _run(session: Session, program: list[str], held: "Held") -> None:
    """Run the command until it ends or the lock is lost; pykvctl exits with its status."""
    variables = {"ETCD_LOCK_KEY": os.fsdecode(held.key), "ETCD_LOCK_REV": str(held.revision)}
    with uninterrupted():
        status, reason = run_program(program, {**session.environ, **variables}, held.lost.is_set)
    if held.lost.is_set():
        raise CommandError(f"{EXPIRED}: the lock was lost while the command ran")
    if reason:
        # As in etcdctl, any signal gives the status -1.
        raise CommandError(reason, own_status(max(status, -1)))
