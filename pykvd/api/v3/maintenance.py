"""The Maintenance service."""

import asyncio
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from hashlib import sha256
from typing import BinaryIO

import lmdb

from pykvd.api.v3.access import Access
from pykvd.api.v3.decode import decode
from pykvd.api.v3.hashing import hash_kv
from pykvd.api.v3.read_scheduler import check_connected
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.leader.leader import LeaderParts
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.cluster.space.admission import Space
from pykvd.common import open_files
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import MIGRATION_NOTICE, Code, Failure, RpcError
from pykvd.common.etcd.protowire import varint
from pykvd.common.logs import get_logger
from pykvd.common.version import API_VERSION, STORAGE_VERSION
from pykvd.net.transport import AsyncStream, Call, StreamHandler, UnaryHandler, async_stream
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import RawNode
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.disk_errors import explained
from pykvd.store.datadir.sweeper import Sweeper
from pykvd.store.mvcc.backend.export import ExportInTheWayError
from pykvd.store.mvcc.backend.export_spill import Receiver
from pykvd.store.mvcc.backend.spool import Spool
from pykvd.store.mvcc.errors import CORRUPT_TEXT

#: etcd's size of a snapshot message, in bytes.
SNAPSHOT_CHUNK = 32 * 1024
#: The size for a client that sends LARGE_MESSAGES. Other clients may limit the wait for each
#: message, which a large one would exceed on a slow link.
LARGE_SNAPSHOT_CHUNK = 256 * 1024
#: Bytes of a snapshot read from the store in one step.
SNAPSHOT_READ = 1 << 20
#: A snapshot download whose client has read nothing for this many seconds is aborted, but only
#: while the limit of concurrent downloads is reached.
SNAPSHOT_IDLE_TIMEOUT_S = 60.0
_SNAPSHOT_VERSION = rpc.SnapshotResponse(version=STORAGE_VERSION).SerializeToString()
#: A defragmentation waits for a running compaction for this many seconds, or for half of its
#: caller's timeout if that is longer. By default etcd's tools allow five seconds for the wait and
#: the defragmentation together.
SWEEP_TIMEOUT_S = 3.0

_VERSION = re.compile(r"v?([0-9]{1,9})\.([0-9]{1,9})(?:\.[0-9]+)?(?:[-+].*)?")
_ALARM_NAMES = {number: name for name, number in rpc.AlarmType.items()}
_log = get_logger("maintenance")


class MaintenanceService:
    """The gRPC Maintenance service: status, alarms, snapshots, hashes and defragmentation.

    It also moves the leadership, and handles downgrade requests.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        space: Space,
        access: Access,
        *,
        raft: RawNode,
        committer: Committer,
        sweeper: Sweeper,
        leader: LeaderParts,
        spool: Spool,
        snapshot_format: str = "pykvd",
    ) -> None:
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._access = access
        self._backend = applier.store.backend
        self._space = space
        self._raft = raft
        self._committer = committer
        self._sweeper = sweeper
        self._leader = leader
        self._scratch = spool.directory
        self._receiver = Receiver("client", spool)
        self._snapshot_format = snapshot_format
        self._converting = asyncio.Lock()
        self._downloads = asyncio.Semaphore(open_files.downloads())
        self._tasks = CallTasks()

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {
            methods.ALARM.path: self.alarm,
            methods.STATUS.path: self.status,
            methods.DEFRAGMENT.path: self.defragment,
            methods.HASH.path: self.hash,
            methods.HASH_KV.path: self.hash_kv,
            methods.MOVE_LEADER.path: self.move_leader,
            methods.DOWNGRADE.path: self.downgrade,
        }

    def streams(self) -> dict[str, StreamHandler]:
        """The service's streaming methods by path."""
        return {methods.SNAPSHOT.path: async_stream(self.snapshot)}

    def alarm(self, call: Call, payload: bytes) -> None:
        """Get, activate or deactivate alarms, through the log."""
        request = decode(rpc.AlarmRequest, payload)
        if request.action == rpc.AlarmRequest.GET:
            # A certificate is enough to list alarms: probes run `endpoint health` with the server's
            # certificate, and /health shows the alarms anyway.
            caller = self._access.require_user_or_certificate(call, "alarm")
        else:
            caller = self._access.require_admin(call, "alarm")
        self._proposals.admission.check_size(payload, caller)
        self._proposals.propose(Command.ALARM, payload, request, call, caller=caller)

    def status(self, call: Call, _payload: bytes) -> bytes:
        """Return this member's status."""
        self._access.require_user(call, "status")
        return self.describe()

    def describe(self) -> bytes:
        """Make the StatusResponse of this member."""
        raft = self._raft.status()
        response = rpc.StatusResponse(
            version=API_VERSION,
            dbSize=self._backend.size,
            leader=self._local.leader,
            raftIndex=raft.commit,
            raftTerm=raft.term,
            raftAppliedIndex=self._committer.index,
            errors=self._errors(),
            dbSizeInUse=self._backend.size_in_use,
            isLearner=self._local.is_learner,
            storageVersion=STORAGE_VERSION,
            dbSizeQuota=self._space.quota,
            downgradeInfo=self._downgrade_info(),
        )
        return self._applier.present_header() + response.SerializeToString()

    def _downgrade_info(self) -> rpc.DowngradeInfo:
        target = self._applier.downgrade_target
        return rpc.DowngradeInfo(enabled=bool(target), targetVersion=target)

    def _errors(self) -> list[str]:
        errors = [] if self._local.leader else [Failure.NO_LEADER.text]
        for member, kind in sorted(self._applier.alarms):
            errors.append(f"memberID:{member} alarm:{_ALARM_NAMES.get(kind, kind)} ")
        if self._backend.altered:
            errors.append(CORRUPT_TEXT)
        if self._applier.migration.active:
            errors.append(MIGRATION_NOTICE)
        return errors

    def defragment(self, call: Call, _payload: bytes) -> None:
        """Rewrite the store's file without its free pages; reads and writes continue."""
        self._access.require_admin(call, "defragment")

        async def work() -> None:
            size = self._backend.size
            await self._finish_compaction(call.deadline)
            async with self._backend.maintenance_lock:
                check_connected(call)
                await self._committer.flush()
                with self._reporting_failure("defragment"):
                    await self._backend.defragment()
            _log.info("finished defragmenting", before=size, after=self._backend.size)
            call.reply(b"")

        self._tasks.run(call, work())

    async def _finish_compaction(self, deadline: float | None) -> None:
        """Wait for a running compaction, whose dead records a defragmentation would copy too."""
        store = self._applier.store
        timeout = None
        await store.slow_readers.release_before(store.compact_revision)
        if deadline:
            timeout = max(SWEEP_TIMEOUT_S, (deadline - asyncio.get_running_loop().time()) / 2)
        try:
            async with asyncio.timeout(timeout):
                await self._sweeper.swept()
        except TimeoutError:
            _log.warn(
                "defragmenting before the compaction has finished: repeat it to free the rest"
            )

    def hash(self, call: Call, _payload: bytes) -> None:
        """Hash this member's whole store file."""
        self._access.require_admin(call, "hash")

        async def work() -> None:
            async with self._backend.maintenance_lock:
                await self._committer.flush()
                number = await self._backend.hash()
            response = rpc.HashResponse(hash=number)
            call.reply(self._applier.present_header() + response.SerializeToString())

        self._tasks.run_while_wanted(call, work())

    def hash_kv(self, call: Call, payload: bytes) -> None:
        """Hash the key-value records up to a revision."""
        request = decode(rpc.HashKVRequest, payload)
        self._access.require_admin(call, "hash_kv")

        async def work() -> None:
            newest, response = await hash_kv(
                self._applier.store, self._committer, self._sweeper.hashes, request.revision
            )
            call.reply(self._applier.header.at(newest) + response.SerializeToString())

        self._tasks.run_while_wanted(call, work())

    async def snapshot(self, stream: AsyncStream) -> None:
        """Stream the committed state as a data file, then its SHA-256.

        The call waits while all download slots are taken.
        """
        await stream.recv()
        check = self._access.require_lasting_admin(stream, "snapshot")
        async with self._downloads:
            await self._download(stream, check)

    async def _download(self, stream: AsyncStream, check: Callable[[], None]) -> None:
        send = partial(_send_file, stream, check=check, is_in_the_way=self._downloads.locked)
        await self._committer.flush()
        with self._reporting_failure("snapshot"):
            if self._snapshot_format == "etcd":
                # The conversion to etcd's format is seldom used, so it is imported only here.
                from pykvd.api.v3.etcd_snapshot import etcd_database  # noqa: PLC0415
                from pykvd.store.etcdfiles.conversion import QUOTAS_LEFT_OUT  # noqa: PLC0415

                if self._applier.quotas.by_prefix:
                    _log.warn(QUOTAS_LEFT_OUT)
                async with etcd_database(self._backend, self._scratch, self._converting) as made:
                    await send(*made)
            else:
                async with self._backend.export(self._receiver) as export:
                    await send(export.open(), export.size)

    @contextmanager
    def _reporting_failure(self, purpose: str) -> Iterator[None]:
        """Turn a failure to copy the store into a log line and an RpcError for the caller."""
        try:
            yield
        except (OSError, lmdb.Error) as error:
            cause = explained(error, self._scratch)
            _log.error(f"failed to {purpose}", error=str(cause))
            code = Code.UNAVAILABLE if isinstance(error, ExportInTheWayError) else Code.UNKNOWN
            raise RpcError(code, f"failed to {purpose}: {cause}") from error

    def move_leader(self, call: Call, payload: bytes) -> None:
        """Transfer leadership, and respond once the target member leads."""
        request = decode(rpc.MoveLeaderRequest, payload)
        self._access.require_admin(call, "move_leader")

        async def work() -> None:
            await self._leader.move_leader(request.targetID)
            call.reply(b"")

        self._tasks.run(call, work())

    def downgrade(self, call: Call, payload: bytes) -> bytes | None:
        """Validate a version to downgrade to, announce the downgrade to all members, or cancel it.

        Neither the API's version nor the store changes: there is no older format to write.
        """
        request = decode(rpc.DowngradeRequest, payload)
        caller = self._access.require_admin(call, "downgrade")
        version = self._downgrade_version(request)
        body = rpc.DowngradeResponse(version=version).SerializeToString()
        if request.action == rpc.DowngradeRequest.VALIDATE:
            return self._applier.present_header() + body

        async def work() -> None:
            command = rpc.DowngradeRequest(action=request.action, version=f"{version}.0")
            header = await self._proposals.execute(Command.DOWNGRADE, command, caller, call)
            call.reply(header + body)

        self._tasks.run(call, work())
        return None

    def _downgrade_version(self, request: rpc.DowngradeRequest) -> str:
        """Return the version for the response; raise if a downgrade to it is not possible."""
        major, minor = (int(part) for part in API_VERSION.split(".")[:2])
        if request.action == rpc.DowngradeRequest.CANCEL:
            return f"{major}.{minor}"
        if request.action not in (rpc.DowngradeRequest.VALIDATE, rpc.DowngradeRequest.ENABLE):
            raise Failure.UNKNOWN_METHOD.error()
        found = _VERSION.fullmatch(request.version)
        if not found:
            raise Failure.BAD_DOWNGRADE_VERSION_FORMAT.error()
        if (int(found[1]), int(found[2])) != (major, minor - 1):
            raise Failure.INVALID_DOWNGRADE_VERSION.error()
        if self._applier.downgrade_target:
            raise Failure.DOWNGRADE_IN_PROGRESS.error()
        return f"{major}.{minor - 1}"


async def _send_file(
    stream: AsyncStream,
    file: BinaryIO,
    size: int,
    check: Callable[[], None],
    *,
    is_in_the_way: Callable[[], bool],
) -> None:
    """Send a snapshot file on the stream, calling `check` before each block.

    Raises OSError if reading fails, or if the client reads nothing for a long time while
    `is_in_the_way` says that it blocks other downloads.
    """
    loop = asyncio.get_running_loop()
    digest = sha256()
    remaining = size
    chunk = LARGE_SNAPSHOT_CHUNK if methods.LARGE_MESSAGES in stream.metadata else SNAPSHOT_CHUNK

    def read(left: int) -> bytes:
        block = file.read(min(SNAPSHOT_READ, left))
        digest.update(block)
        return block

    # The next block is read while this one is sent.
    reading = loop.run_in_executor(None, read, size)
    try:
        while remaining:
            block = memoryview(await reading)
            check()
            if remaining > len(block):
                reading = loop.run_in_executor(None, read, remaining - len(block))
            for start in range(0, len(block), chunk):
                blob = block[start : start + chunk]
                remaining -= len(blob)
                stream.send_nowait(_snapshot_message(remaining, blob))
                if stream.congested:
                    await _wait_for_client(stream, is_in_the_way)
    finally:
        reading.cancel()
    await stream.send(_snapshot_message(0, memoryview(digest.digest())))


async def _wait_for_client(stream: AsyncStream, is_in_the_way: Callable[[], bool]) -> None:
    while stream.congested:
        stream.drained.clear()
        try:
            async with asyncio.timeout(SNAPSHOT_IDLE_TIMEOUT_S):
                await stream.drained.wait()
        except TimeoutError:
            if is_in_the_way():
                text = f"the client has read nothing for {SNAPSHOT_IDLE_TIMEOUT_S:g} s"
                raise OSError(text) from None


def _snapshot_message(remaining: int, blob: memoryview) -> bytes:
    """Encode a SnapshotResponse by hand, because protobuf would copy the blob three times."""
    head = b"\x10" + varint(remaining) if remaining else b""
    return b"".join((head, b"\x1a", varint(len(blob)), blob, _SNAPSHOT_VERSION))
