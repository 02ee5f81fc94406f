"""register: keep a key present while a command runs, or until a signal."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache

from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks import services
from pykvctl.tasks.locking import lease_maker
from pykvctl.terminal.interrupts import recording, signals_named
from pykvctl.terminal.platforms import own_status
from pykvctl.terminal.programs import run_program
from pykvd.client.inputs.arguments import MAX_TTL
from pykvd.client.recipes.registration import Registrar
from pykvd.client.recipes.session import Session as LeaseSession
from pykvd.client.services.cancellation import GRACE
from pykvd.common.etcd.methods import PUT
from pykvd.common.flags.values import SECONDS

_USAGE = "register [options] <key> <value> [-- <command> [args...]]"
#: The most seconds that deleting the key may delay a signal for the command.
LEAVING_S = 1.0
#: Services take these signals as requests to reload, so the key stays.
_RELOADING = signals_named("SIGHUP", "SIGUSR1", "SIGUSR2")


@command(
    "register",
    usage=_USAGE,
    short_help="Keeps a key present while a command runs, or until a signal",
    help="The key is put again whenever it is gone. SIGTERM first deletes it, and then goes to\n"
    "the command. SIGHUP, SIGUSR1 and SIGUSR2 are only passed on. The exit status is the\n"
    "command's.",
)
@flag("--ttl", type=SECONDS, default=10, help="How long the key outlives a crash")
def register(session: Session, args: list[str], ttl: int) -> None:
    """Put the key, keep it there, and delete it at the end."""
    (key, value), program = services.split(session, args, 2, _USAGE)
    if not key:
        raise BadArgumentsError("the key is empty")
    if not 1 <= ttl <= MAX_TTL:
        raise BadArgumentsError(f"--ttl must be between 1 and {MAX_TTL} seconds")
    with (
        services.connected(session) as client,
        recording({*services.ENDING, *_RELOADING}) as signals,
    ):
        engine = client.engine
        leases = LeaseSession(engine, ttl, None, lease_maker(client))
        registrar = Registrar(os.fsencode(key), os.fsencode(value), leases)

        @cache
        def leave() -> None:
            registrar.stop()
            try:
                # The library lets a call exceed its deadline by GRACE.
                client.run(leases.end(engine.deadline(LEAVING_S - GRACE)))
            except RequestError as error:
                with suppress(BrokenPipeError):
                    session.warn(f"the key may stay for up to {ttl} s: {error}")

        client.run_logged(registrar.start(engine.deadline(None)), PUT.path)
        try:
            client.runner.spawn(registrar.keep(), registrar.stop)
            if program:
                _run(session, program, signals, leave)
            while not program and set(signals).isdisjoint(services.ENDING):
                time.sleep(services.IDLE_POLL_S)
        finally:
            leave()


def _run(
    session: Session, program: list[str], signals: list[int], leave: Callable[[], None]
) -> None:
    """Run the command and pass `signals` on to it; raises CommandError with its exit status."""
    # Signals during the first put: a terminal's Ctrl-C has missed the command, and a request to
    # reload would kill a command that has no handlers yet.
    while signals:
        if (early := signals.pop(0)) not in _RELOADING:
            raise CommandError(f"a signal came before the start of {program[0]}", _status(-early))

    def next_signal() -> int:
        number = signals.pop(0) if signals else 0
        if number and number not in _RELOADING:
            leave()
        return number

    # The command may drain for as long as it needs, so nothing here ever ends it.
    status, failure = run_program(
        program, session.environ, lambda: False, stdin=None, next_signal=next_signal
    )
    if failure:
        raise CommandError(f"{program[0]}: {failure}", _status(status))


def _status(status: int) -> int:
    """Return a shell's status for that of `run_program`, which is negative for a signal."""
    return own_status(status if status > 0 else 128 - status)
