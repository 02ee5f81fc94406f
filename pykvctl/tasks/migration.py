"""Runs `migrate-from`: waits for the destination, follows over lost connections, and compares."""

import asyncio
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from pykvctl.errors import CommandError
from pykvctl.tasks.clusters import call, check_distinct, granted_ttls, revision_of
from pykvctl.tasks.destinations import FILL, FilledDestination, PlainDestination
from pykvctl.tasks.replication import (
    ACCOUNTS,
    START_AGAIN,
    Destination,
    Replicator,
    Tell,
    passwords_may_differ,
    some_of,
)
from pykvctl.terminal.platforms import on_signal
from pykvd.client import AsyncClient, errors
from pykvd.common.etcd.errors import MIGRATION_NOTICE
from pykvd.common.status import Code
from pykvd.pb.migration_pb2 import FillRequest

#: Seconds before replication is retried after a lost connection.
PAUSE_S = 1.0
#: Seconds between attempts to reach the destination; short, because its leases may begin to run out
#: as soon as it starts.
POLL_S = 0.1
#: A second signal within this many seconds is taken for a duplicate that a wrapper forwarded.
SAME_SIGNAL_S = 1.0

_TRANSIENT = (errors.Unavailable, errors.TooManyRequests, errors.FutureRevision)
_NOT_COMPARED = "stopped without a comparison: one side does not answer"
_ONLY_ACCOUNTS_DIFFER = (
    "the destination differs from the source, but only in its users and roles\n"
    "way out: repeat the source's changes at the destination with `pykvctl user`, `role` and "
    "`auth`, which do not end the migration. Then run this command with --finish and without "
    "--data-dir. If the differences are intended, just move the clients"
)
_PASSWORDS_NOT_COMPARED = (
    "passwords could not be compared, and a change of a password is not copied. If one has changed "
    "at the source since the first snapshot, run `pykvctl user passwd NAME` at the destination"
)


async def responds(client: AsyncClient, seconds: float | None = None) -> bool:
    """Whether a server gives any response, also a refusal."""
    try:
        await client.range("\0", timeout=seconds)
    except errors.EtcdError as error:
        return not isinstance(error, errors.Unavailable)
    return True


async def await_destination(client: AsyncClient, tell: Tell) -> bool:
    """Wait until the destination responds; returns whether it was running already."""
    if await responds(client):
        return True
    tell("waiting for the destination")
    try:
        # Poll, because the destination is another process and offers no event to wait for.
        while not await responds(client):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
    except asyncio.CancelledError:
        tell(_NOT_COMPARED)
        raise
    return False


@dataclass(kw_only=True)
class Migration:
    """One run of `migrate-from`: replicates the source to the destination, then compares them.

    `tell` prints a line, `caution` a warning, and `warn` logs a message with an error.
    """

    source: AsyncClient
    copy: AsyncClient
    tell: Tell
    caution: Tell
    warn: Callable[[str, Exception], object]
    ops_max: int
    until_level: bool
    finishes: bool
    was_running: bool
    """Whether the destination ran before this command, so that clients may have moved there."""

    async def run(self) -> bool:
        """Replicate, then compare both sides; return whether a signal ended the run.

        Raises CommandError, EtcdError.
        """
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
        try:
            with suppress(asyncio.CancelledError):
                await work
        except errors.EtcdError as error:
            if error.code != Code.ALREADY_EXISTS:
                raise
            await self._conclude_ended(error.message)
        return stop.is_set()

    async def _conclude_ended(self, refusal: str) -> None:
        """Handle a destination whose migration has already ended: raise unless it is complete."""
        follower = Replicator(self.source, self.copy, FilledDestination(self.copy), self.tell)
        if not (self.until_level and await follower.is_identical()):
            raise CommandError(
                f"{refusal}\nNothing was changed: copying more could delete locks that "
                "clients hold there\nway out: if the clients have moved, nothing is left to do. "
                f"If they still use the source, {START_AGAIN}"
            )
        await self._caution_about_passwords()
        self.tell("the migration has ended already, and nothing was changed")
        self.tell(f"level at revision {follower.applied}")

    async def _move(self, stop: asyncio.Event) -> None:
        while (destination := await self._checked_destination()) is None:
            if stop.is_set():
                self.tell(_NOT_COMPARED)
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

    async def _checked_destination(self) -> Destination | None:
        """Refuse a destination that must not be written to; None while a side does not respond."""
        try:
            if not self.was_running:
                # The destination has just started and its leases may be running out, so their
                # renewal must not wait for checks that need the source.
                return await self._destination()
            await check_distinct(self.source, self.copy)
            destination = await self._destination()
            await self._check_unused(destination)
        except _TRANSIENT:
            return None
        return destination

    async def _check_unused(self, destination: Destination) -> None:
        """Refuse a running destination with leases that clients may hold there.

        This is for a destination that keeps no record of whether clients have moved there: etcd,
        or a pykvd that was not being filled.

        A lease whose holder has moved there expires at the source, and copying that would delete
        the holder's locks. pykvd ends the migration at that holder's next renewal, so only leases
        that have expired already count. etcd notices nothing, so all of its leases count.
        """
        if MIGRATION_NOTICE in (await self.copy.maintenance.status()).errors:
            return
        leases = set(await self.copy.leases())
        problem = "runs already and has leases"
        if isinstance(destination, FilledDestination):
            leases -= set(await self.source.leases())
            leases -= (await granted_ttls(self.source, leases)).keys()
            problem = "has leases that the source lacks"
        if leases:
            names = some_of(f"{each:x}" for each in sorted(leases))
            raise CommandError(
                f"the destination {problem} ({names}), and clients may hold "
                "them there. Nothing was changed\n"
                "way out: if the clients have moved, nothing is left to do. If it is not a copy of "
                "the source, check the addresses. If it is a copy that no client has used, stop "
                "it, run this command, and then start it again"
            )

    async def _destination(self) -> Destination:
        """Find out how the destination can be written to."""
        try:
            # Test whether the destination has Fill, pykvd's gRPC method for migrations. The test
            # request changes nothing, because it requires the store to be at revision 0, which no
            # store ever is.
            await call(self.copy, FILL, FillRequest(action=FillRequest.BEGIN))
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
                await check_distinct(self.source, self.copy)
                if await follower.run(stop, until_level=self.until_level):
                    await self._conclude(follower, destination)
                else:
                    self.tell(f"stopped at revision {follower.applied}, behind the source")
            except _TRANSIENT as error:
                self.warn("lost a connection", error)
            else:
                return
            if stop.is_set():
                self.tell(_NOT_COMPARED)
                return
            # Retrying is safe: the destination's revision shows which of the last changes were
            # applied.
            await asyncio.sleep(PAUSE_S)

    async def _conclude(self, follower: Replicator, destination: Destination) -> None:
        # Check again that the clusters differ: the source's address may lead to the destination by
        # now.
        await check_distinct(self.source, self.copy)
        different = await follower.compare()
        await destination.restart_leases()
        if different == [ACCOUNTS]:
            raise CommandError(_ONLY_ACCOUNTS_DIFFER)
        if different:
            raise CommandError("the destination differs from the source")
        await self._caution_about_passwords()
        if self.finishes:
            if await revision_of(self.source) != follower.applied:
                raise CommandError("--finish: the source is still being written to")
            await destination.finish(follower.applied)
        self.tell(f"level at revision {follower.applied}")

    async def _caution_about_passwords(self) -> None:
        if await passwords_may_differ(self.source, self.copy):
            self.caution(_PASSWORDS_NOT_COMPARED)
