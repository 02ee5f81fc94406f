"""elect: be a candidate, or watch the leader."""

import os
from typing import TYPE_CHECKING

from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.terminal.interrupts import interruptible
from pykvd.common.flags.values import BOOL

if TYPE_CHECKING:
    from pykvctl.tasks.locking import Held

TTL_S = 60
EXPIRED = "elect: session expired"


@command(
    "elect",
    usage="elect <election-name> [proposal]",
    short_help="Observes and participates in leader election",
    help="With a proposal: waits until elected and leads until Ctrl-C.\n"
    "With --listen: prints the leader and each later one.",
)
@flag("-l", "--listen", type=BOOL, default=False, help="observation mode")
def elect(session: Session, args: list[str], listen: bool) -> None:
    """Campaign in an election and lead until interrupted, or with --listen print its leaders."""
    if len(args) not in {1, 2}:
        raise BadArgumentsError(
            "elect takes one election name argument and an optional proposal argument"
        )
    if len(args) == 1 and not listen:
        raise BadArgumentsError("no proposal argument but -l not set")
    if len(args) == 2 and listen:
        raise BadArgumentsError("proposal given but -l is set")
    client = session.client
    name = os.fsencode(args[0])
    if listen:
        _observe(session, name)
        return
    from pykvctl.tasks.locking import hold  # noqa: PLC0415  # slow to import

    def lead(held: "Held") -> None:
        session.printer.get(held.found)
        held.wait_lost()
        raise CommandError(EXPIRED)

    if session.attachment:
        client.engine.on_owned = session.attachment.owned_locks.add
    hold(client, name, TTL_S, os.fsencode(args[1]), lead, lost=EXPIRED, tell=session.tell_people)


def _observe(session: Session, name: bytes) -> None:
    """Print leaders until interrupted."""
    from pykvctl.tasks.locking import leaders  # noqa: PLC0415  # slow to import

    try:
        with interruptible():
            for found in leaders(session.client, name, session.tell_people):
                session.printer.get(found)
    except KeyboardInterrupt:
        return
    except RequestError:
        raise CommandError("elect: observer lost") from None
