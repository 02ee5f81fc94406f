"""The life of a member from a start to a stop: rejoining as a new member, failing, leaving."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

from pykvd.cluster.autopilot.startup_policy import StopCause
from pykvd.common.corruption import DamagedError, StaleError
from pykvd.common.etcd.errors import RpcError
from pykvd.common.files import durable, layout, pinned_paths
from pykvd.common.files.oserrors import opening
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.tasks import shield
from pykvd.common.timer_coalescing import sleep_on_beat
from pykvd.config.paths import check_data_dir
from pykvd.raft import InvariantError
from pykvd.server.forming.bootstrap import ForgottenError, MismatchError, directory_of
from pykvd.server.forming.rejoining import (
    may_rejoin,
    removal_files,
    set_aside,
    stay_out,
    write_removal_file,
)
from pykvd.server.running import (
    RemovedError,
    RemovedWhileConnectedError,
    RunningMember,
)
from pykvd.store.datadir.directory import Directory, record_leaving
from pykvd.store.datadir.known_cluster import DiscoveryReceipt

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from pykvd.config import Config

OnFailure: TypeAlias = "Callable[[BaseException], None]"

#: Seconds between checks for corruption that the running member has detected.
CORRUPTION_INTERVAL = 1.0

_log = get_logger()


class Lifecycle:
    """Runs a member on the current event loop, and lets it rejoin after removal or corruption.

    `end` closes it.

    `on_failure` gets the error that ends the member, unless its first start raised that. The member
    fails when something that `pins` has is lost; by default that is only its own directory.
    """

    def __init__(
        self,
        config: Config,
        make: Callable[[Config, Directory, OnFailure], RunningMember],
        on_failure: OnFailure,
        pins: pinned_paths.Pins | None = None,
    ) -> None:
        self._has_force_flag = config.force_new_cluster
        if (forces := _forces_new_cluster(config)) != config.force_new_cluster:
            config = replace(config, force_new_cluster=forces)
        #: The process in which the member runs; a fork must leave it alone.
        self.pid = os.getpid()
        self._config = config
        self._make = make
        self._on_failure = on_failure
        self._closing: asyncio.Task[None] | None = None
        #: Whether the data directory was removed, moved or replaced; the member is then killed.
        self._is_lost = False
        self._ending: asyncio.Task[None] | None = None
        self._pins = pins or pinned_paths.Pins()
        self._pinning = ExitStack()
        if not pins:
            self._pinning.callback(self._pins.close)
        self._renew()
        self._watch()
        #: Done when the member listens for the first time.
        self.up: asyncio.Future[None] = asyncio.Future()
        #: The task that runs the member, and returns the error that ended it; `end` cancels it.
        self.task = asyncio.create_task(self._live())

    def _renew(self) -> None:
        failed: asyncio.Future[BaseException] = asyncio.Future()
        self._failed = failed
        self.serving = self._is_leaving = False
        self.member = self._make(
            self._config,
            directory_of(self._config).pinned_by(self._pins),
            lambda error: None if failed.done() else failed.set_result(error),
        )

    def _watch(self) -> None:
        loop = asyncio.get_running_loop()

        def report(error: pinned_paths.LostError) -> None:
            # The event loop may have been closed without a stop of the member.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(lambda: self.member.fail(error))

        self._pinning.enter_context(self._pins.watching(report))

    @property
    def damage(self) -> DamagedError | None:
        """Corruption that the member has detected and keeps running with."""
        node = self.member.node
        return DamagedError(node.local.corruption) if node and node.local.corruption else None

    async def _live(self) -> BaseException:
        try:
            check_data_dir(self._config)
            while self._rejoins(error := await self._run()):
                await self._replace(error)
        # Catch every error and return it: whoever owns this Lifecycle reports it.
        except Exception as raised:  # noqa: BLE001
            error = raised
        if isinstance(error, OSError) and error.filename:
            # Files are opened through the data directory's descriptor. Show the file's ordinary
            # path in the error instead.
            error.filename = format(error.filename)
        if isinstance(error, RemovedWhileConnectedError) and not self._is_leaving:
            try:
                self._record_removal(stays_out=True)
            except OSError as failure:
                _log.warn("cannot record the removal of this member", error=opening(failure))
        self.serving = False
        self._is_lost = isinstance(error, pinned_paths.LostError)
        if self.up.done() or self._failed.done():
            self._on_failure(error)
        return error

    async def _run(self) -> BaseException:
        """Start the member and wait until it fails; returns why."""
        error = await self._unless_failed(self._serve())
        # If the data directory was removed or replaced, report that instead: it may first show as
        # another error, even as corruption.
        error = self._pins.loss() or error
        if isinstance(error, InvariantError):
            error = StaleError(f"the log does not fit what the other members have: {error}")
        if isinstance(error, DamagedError):
            # Imported late, so that healthy members start without it.
            from pykvd.server.forming.advice import advise  # noqa: PLC0415

            node = self.member.node if self._failed.done() else None
            advise(self._config, error, node.local.membership.in_order() if node else ())
        if isinstance(error, MismatchError):
            from pykvd.server.forming.advice import after_mismatch  # noqa: PLC0415

            error.args = (f"{error}; {after_mismatch(self._config, error.members)}",)
        if isinstance(error, RemovedError) and self.damage and self._rejoins(self.damage):
            return self.damage
        assert error
        return error

    async def _unless_failed(self, work: Coroutine[None, None, None]) -> BaseException | None:
        """Run `work` until the member fails; returns that failure, or else what `work` raised."""
        task = asyncio.create_task(work)
        try:
            await asyncio.wait((task, self._failed), return_when=asyncio.FIRST_COMPLETED)
        finally:
            task.cancel()
            (error,) = await asyncio.gather(task, return_exceptions=True)
        return self._failed.result() if self._failed.done() else error

    async def _serve(self) -> None:
        config = self._config
        if self._has_force_flag and not config.force_new_cluster:
            _log.warn(
                "ignoring --force-new-cluster, which the last start had too: remove it from the "
                "settings. To force a new cluster, make this empty file and restart",
                file=self.member.directory.member.parent / layout.FORCE_ONCE,
            )
        await self.member.start()
        member = self.member.directory.member
        pinned_paths.verify(member.parent)
        self._record_forcing()
        DiscoveryReceipt(member).forget()
        # The member has started in its cluster, so any earlier attempt to leave the cluster has
        # failed. Delete the files that mark it as having left or been removed.
        (member / layout.LEFT).unlink(missing_ok=True)
        for removal_file in removal_files(member.parent):
            removal_file.unlink()
        self.serving = True
        if not self.up.done():
            self.up.set_result(None)
        await (self._leave_when_corrupt() if config.on_damage == "rejoin" else asyncio.Future())

    def _record_forcing(self) -> None:
        """Record that --force-new-cluster was used, so that the next start does not repeat it."""
        directory = self.member.directory.member.parent
        if not self._has_force_flag:
            (directory / layout.FORCE_FLAG_USED).unlink(missing_ok=True)
        elif self._config.force_new_cluster:
            durable.write_file(directory / layout.FORCE_FLAG_USED, b"", 0o600)
        if self._config.force_new_cluster:
            (directory / layout.FORCE_ONCE).unlink(missing_ok=True)
            durable.sync(directory)

    def _rejoins(self, error: BaseException) -> bool:
        if isinstance(error, ForgottenError) and error.cause is StopCause.CLONE:
            # A server that runs on a copy of another member's data never was a member, so it must
            # not rejoin.
            return False
        removed_before = isinstance(error, RemovedError) and not self.serving
        unusable = removed_before or isinstance(error, DamagedError)
        return unusable and may_rejoin(self._config, error)

    async def _replace(self, error: BaseException) -> None:
        self.serving = False
        directory = self.member.directory
        if isinstance(error, RemovedError):
            self._record_removal(stays_out=await self._is_unwanted())
        self._closing = asyncio.create_task(self.member.stop(None))
        await shield(self._closing)
        if isinstance(error, RemovedError):
            left = directory.member / layout.LEFT
            self.member.waiting_for = f"it has left its cluster; delete {left}"
            await stay_out(directory)
        set_aside(directory, error)
        self._renew()

    async def _is_unwanted(self) -> bool:
        """Whether a member that finds itself removed at a start must be barred from rejoining."""
        if self._config.remove_dead_after or self._config.leave_on_stop:
            return False
        if (self.member.directory.member / layout.WAS_REMOVED).exists():
            # This file shows that an earlier run has seen the removal, and if necessary has barred
            # the member from rejoining, by creating the file `left`. Do not bar it again: the
            # operator may have deleted `left` since, to let the member rejoin.
            return False
        return not (self.member.guard and await self.member.guard.poller.was_displaced())

    def _record_removal(self, *, stays_out: bool) -> None:
        """Record which cluster has removed the member; `stays_out` also bars it from rejoining.

        Raises OSError.
        """
        directory = self.member.directory
        if stays_out:
            record_leaving(directory.member)
        write_removal_file(directory, self.member.node.removed_by() if self.member.node else "")

    async def _leave_when_corrupt(self) -> None:
        """Leave the cluster once corruption is detected, if the others can keep a quorum."""
        repeats = Repeats()
        while True:
            try:
                if self.damage and self._rejoins(self.damage):
                    await self.leave()
            except RpcError as error:
                if repeats.wants(text := error.message):
                    _log.warn("cannot leave the cluster to replace corrupt data", error=text)
            await sleep_on_beat(CORRUPTION_INTERVAL)

    async def leave(self) -> None:
        """Have the member removed from its cluster. Raises RpcError."""
        if self.member.maintenance:
            self._is_leaving = True
            try:
                await self.member.maintenance.autopilot.leave()
            except RpcError:
                self._is_leaving = False
                raise

    def end(self, grace: float | None, *, kill: bool = False) -> asyncio.Task[None]:
        """Stop or kill the member in whatever state it is; later calls return the same task."""
        self._ending = self._ending or asyncio.create_task(self._end(grace, kill=kill))
        return self._ending

    async def _end(self, grace: float | None, *, kill: bool) -> None:
        self.task.cancel()
        await asyncio.wait({self.task, self._closing or self.task})
        if self.serving and self._config.leave_on_stop and not kill:
            # Ask to leave, but stop waiting if the member fails first: it may apply its own removal
            # before the response comes, or never get one.
            error = await self._unless_failed(self.leave())
            if isinstance(error, RpcError):
                await asyncio.wait([self._failed], timeout=self._config.election_timeout / 1000)
                if not (self._failed.done() and isinstance(self._failed.result(), RemovedError)):
                    _log.warn("stopping without leaving the cluster", error=error.message)
        with self._pinning:
            await (self.member.kill() if kill or self._is_lost else self.member.stop(grace))


def _forces_new_cluster(config: Config) -> bool:
    """Whether this start forces a new cluster.

    --force-new-cluster counts only at the first start that has it, so the flag does no harm if the
    operator forgets to remove it.
    """
    directory = Path(config.data_dir)
    flag_used = directory / layout.FORCE_FLAG_USED
    is_new_flag = config.force_new_cluster and not os.path.exists(flag_used)
    return is_new_flag or os.path.exists(directory / layout.FORCE_ONCE)
