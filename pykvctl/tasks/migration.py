"""Runs `migrate-from`: waits for the destination, follows over lost connections, and compares."""

import asyncio
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from pykvctl.errors import CommandError
from pykvctl.tasks.clusters import call, revision_of
from pykvctl.tasks.destinations import FILL, FilledDestination, PlainDestination
from pykvctl.tasks.replication import Destination, Replicator, Tell
from pykvctl.terminal.platforms import on_signal
from pykvd.client import AsyncClient, errors
from pykvd.common.status import Code
from pykvd.pb.migration_pb2 import FillRequest

#: Seconds before following is tried again.
PAUSE_S = 1.0
#: Seconds between attempts to reach the destination, whose leases may run from its start on.
POLL_S = 0.1
#: A signal this soon after the first is the same one, forwarded by a wrapper.
SAME_SIGNAL_S = 1.0

_TRANSIENT = (errors.Unavailable, errors.TooManyRequests, errors.FutureRevision)


async def _answers(client: AsyncClient) -> bool:
    """Whether a server gives any answer."""
    try:
        await client.range("\0")
    except errors.EtcdError as error:
        return not isinstance(error, errors.Unavailable)
    return True


async def await_destination(client: AsyncClient, tell: Tell) -> None:
    """Wait until the destination answers."""
    if await _answers(client):
        return
    tell("waiting for the destination")
    while not await _answers(client):  # noqa: ASYNC110  # another process
        await asyncio.sleep(POLL_S)


@dataclass(kw_only=True)
class Migration:
    """One run. `tell` prints a line, `warn` logs a message with an error."""

    source: AsyncClient
    copy: AsyncClient
    tell: Tell
    warn: Callable[[str, Exception], object]
    ops_max: int
    until_level: bool
    finishes: bool

    async def run(self) -> bool:
        """Follow and compare; returns whether a signal ended it. Raises CommandError, EtcdError."""
        stop = asyncio.Event()
        work = asyncio.ensure_future(self._move(stop))
        first = 0.0

        def interrupt() -> None:
            nonlocal first
            if not stop.is_set():
                first = time.monotonic()
                stop.set()
            elif time.monotonic() > first + SAME_SIGNAL_S:
                work.cancel()

        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            on_signal(loop, number, interrupt)
        with suppress(asyncio.CancelledError):
            await work
        return stop.is_set()

    async def _move(self, stop: asyncio.Event) -> None:
        while (destination := await self._destination()) is None:
            if stop.is_set():
                return
            await asyncio.sleep(POLL_S)
        if isinstance(destination, FilledDestination):
            await self._follow(destination, stop)
            return
        self.tell("the destination expires leases by itself: stop it before pausing this command")
        renewing = asyncio.ensure_future(destination.renew())
        try:
            await self._follow(destination, stop)
        finally:
            renewing.cancel()

    async def _destination(self) -> Destination | None:
        """Find out how the destination can be written to; None while it does not answer."""
        try:
            # No store is at revision 0, so this changes nothing.
            await call(self.copy, FILL, FillRequest(action=FillRequest.BEGIN))
        except _TRANSIENT:
            return None
        except errors.Unimplemented:
            return PlainDestination(self.copy, self.ops_max, compares=True)
        except errors.FailedPrecondition as error:
            self.warn("the destination cannot freeze its leases", error)
            return PlainDestination(self.copy, self.ops_max, compares=False)
        except errors.EtcdError as error:
            if error.code != Code.ABORTED:
                raise
        return FilledDestination(self.copy)

    async def _follow(self, destination: Destination, stop: asyncio.Event) -> None:
        while True:
            follower = Replicator(self.source, self.copy, destination, self.tell)
            try:
                if await follower.run(stop, until_level=self.until_level):
                    await self._conclude(follower, destination)
                else:
                    self.tell(f"stopped at revision {follower.applied}, behind the source")
            except _TRANSIENT as error:
                self.warn("lost a connection", error)
            else:
                return
            if stop.is_set():
                self.tell("stopped without a comparison: one side does not answer")
                return
            # The destination's revision shows which of the last changes were made.
            await asyncio.sleep(PAUSE_S)

    async def _conclude(self, follower: Replicator, destination: Destination) -> None:
        if not await follower.compare():
            raise CommandError("the destination differs from the source")
        if self.finishes:
            if await revision_of(self.source) != follower.applied:
                raise CommandError("--finish: the source is still being written to")
            await destination.finish(follower.applied)
        self.tell(f"level at revision {follower.applied}")
