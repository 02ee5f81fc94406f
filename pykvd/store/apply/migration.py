"""The state of a cluster that `migrate-from` fills, and the command FILL.

A copy must not use a revision of its own, so its leases are frozen until the migration ends: with
FINISH, or when a client changes a key or grants, renews or revokes a lease. The changes of one
revision may exceed any request, so they can come in parts, which wait in the table `meta`.

The store remembers that its migration has ended. Members of older releases do not, so that must
never change the outcome of a command: `api.v3.migration` refuses a BEGIN before it is proposed.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import groupby
from typing import Final

from google.protobuf.message import DecodeError

from pykvd.common import memory
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.levels import Level
from pykvd.common.steps import Budget, Work
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event
from pykvd.pb.migration_pb2 import Changes, FillRequest
from pykvd.store.apply.cluster_state import ClusterState
from pykvd.store.apply.commands import Command, Request
from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.apply.writes import KeyWriter
from pykvd.store.auth.identity import ITSELF, Identity
from pykvd.store.lessor import MAX_TTL, Lessor
from pykvd.store.mvcc.store import Store
from pykvd.store.mvcc.tables import META_TABLE, MIGRATION_ENDED, MIGRATION_FORMAT, MIGRATION_KEY

#: `migrate-from` may send one batch of the source cluster's changes in several commands. Their data
#: waits in numbered `meta` entries with this prefix until the last command arrives.
_PART_KEY: Final = b"filling_part/"
#: The largest batch of changes that `migrate-from` can send: protobuf's size limit for one message.
CHANGES_BYTES_MAX: Final = (1 << 31) - 1


class MigrationState:
    """Applies the FILL commands with which `migrate-from` copies another cluster into this one.

    `end_write` ends a write of the store, and `compact` compacts the store. The callback `changed`
    runs whenever `active` changes.
    """

    def __init__(
        self,
        store: Store,
        lessor: Lessor,
        writer: KeyWriter,
        cluster: ClusterState,
        header: HeaderEncoder,
        *,
        clock: Callable[[], float],
        end_write: Callable[[], None],
        compact: Callable[[rpc.CompactionRequest], bytes],
        check_quotas: Callable[[Iterable[Event], Budget], Work[None]],
    ) -> None:
        self._store = store
        self._lessor = lessor
        self._writer = writer
        self._cluster = cluster
        self._header = header
        self._clock = clock
        self._end_write = end_write
        self._compact = compact
        self._check_quotas = check_quotas
        self._session = self._copied_revision = 0
        self._parts: list[bytes] = []
        #: Whether a migration into this cluster is in progress.
        self.active = False
        #: Called when a migration begins or ends. `api.v3.migration` assigns this callback.
        self.changed: Callable[[], None] = lambda: None

    @property
    def has_ended(self) -> bool:
        """Whether a migration into this cluster has ended, so that clients own its data now."""
        return MIGRATION_FORMAT.pack(self._session, self._copied_revision) == MIGRATION_ENDED

    def load(self, meta: Mapping[bytes, bytes]) -> None:
        """Load the migration's state from the table `meta`, after the store itself is loaded."""
        self._session, self._copied_revision = MIGRATION_FORMAT.unpack(
            meta.get(MIGRATION_KEY, bytes(MIGRATION_FORMAT.size))
        )
        self._parts = [value for key, value in sorted(meta.items()) if key.startswith(_PART_KEY)]
        self.follow_level()

    def follow_level(self) -> None:
        """Recompute whether a migration is active, which needs feature level 2.

        A restored store has its migration entry before its cluster reaches that level.
        """
        is_copy = self._copied_revision == self._store.revision
        self._activate(active=is_copy and self._cluster.level >= Level.V0_3)

    def run_other(
        self,
        command: Command,
        request: Request,
        caller: Identity | None,
        run: Callable[..., bytes | Work[bytes]],
    ) -> bytes | Work[bytes]:
        """Apply an ordinary command during a migration; a client's write ends the migration."""
        if command is Command.LEASE_REVOKE and caller == ITSELF:
            # Refuse a lease's expiry: the leader proposed it before the migration began and froze
            # all leases.
            raise RpcError(Code.FAILED_PRECONDITION, "pykvd: leases are frozen for migrate-from")
        before = self._store.revision
        outcome = run(request)
        if isinstance(outcome, bytes):
            self._follow(command, request, before)
            return outcome
        return self._followed(outcome, command, request, before)

    def _followed(
        self, work: Work[bytes], command: Command, request: Request, before: int
    ) -> Work[bytes]:
        response = yield from work
        self._follow(command, request, before)
        return response

    def _follow(self, command: Command, request: Request, before: int) -> None:
        renews = isinstance(request, rpc.LeaseCheckpointRequest) and any(
            not each.remaining_TTL and each.ID in self._lessor.leases
            for each in request.checkpoints
        )
        uses_lease = renews or command in (Command.LEASE_GRANT, Command.LEASE_REVOKE)
        if uses_lease or self._store.revision != before:
            self._finish()

    def fill(self, request: FillRequest) -> Work[bytes]:
        """Apply a FILL command. Raises RpcError."""
        begins = request.action == FillRequest.BEGIN
        if request.revision != self._store.revision or not (begins or self.active):
            raise _aborted(f"it is at revision {self._store.revision}, another client writes to it")
        if begins:
            self._session = request.session
            self._drop_parts()
            self._save()
            self._activate(active=True)
        elif request.session != self._session:
            raise _aborted("another migrate-from has taken over")
        elif request.action == FillRequest.REPEAT:
            yield from self._take(request)
        elif request.action == FillRequest.FINISH:
            self._finish()
        else:
            raise _invalid(f"unknown action {request.action}")
        return self._header.at(self._store.revision)

    def _take(self, request: FillRequest) -> Work[None]:
        received = sum(map(len, self._parts))
        if request.offset != received:
            raise _invalid(f"a part starts at byte {request.offset} instead of {received}")
        if received + len(request.data) > CHANGES_BYTES_MAX:
            raise _invalid(f"changes have more than {CHANGES_BYTES_MAX} bytes")
        if request.more:
            self._store.backend.set(META_TABLE, _part_key(len(self._parts)), request.data)
            self._parts.append(request.data)
            return
        try:
            changes = Changes.FromString(b"".join((*self._parts, request.data)))
        except DecodeError as error:
            if memory.is_shortage(error):
                # Raise a memory shortage instead of refusing the command as invalid: the other
                # members apply the command, so a refusal would make this member diverge.
                raise
            raise _invalid("changes cannot be parsed") from None
        budget = Budget(self._store.step)
        yield from self._check(changes, budget)
        yield from self._check_quotas(changes.events, budget)
        self._drop_parts()
        yield from self._replay(changes, budget)
        self._save()

    def _check(self, changes: Changes, budget: Budget) -> Work[None]:
        """Raise unless each of the source's events can be replayed at its original revision."""
        if not all(grant.ID and 0 < grant.TTL <= MAX_TTL for grant in changes.grants):
            raise _invalid("a lease has no id or an impossible TTL")
        granted = {0, *(grant.ID for grant in changes.grants)}
        exists: dict[bytes, bool] = {}
        revision = self._store.revision
        for own, events in groupby(changes.events, _revision_of):
            revision += 1
            if own != revision:
                raise _invalid(f"revision {own} comes instead of {revision}")
            for event in events:
                key = event.kv.key
                lease = event.kv.lease
                deletes = event.type == Event.DELETE
                if not key or not (lease in granted or lease in self._lessor.leases):
                    raise _invalid(f"revision {revision} has an empty key or an unknown lease")
                if deletes and not exists.get(key, key in self._store.index.live):
                    raise _aborted(f"revision {revision} deletes a key that it does not have")
                exists[key] = not deletes
                if budget.spend(2):
                    yield
        if changes.compact_revision > revision:
            raise _invalid(f"revision {changes.compact_revision} cannot be compacted yet")

    def _replay(self, changes: Changes, budget: Budget) -> Work[None]:
        for grant in changes.grants:
            if grant.ID in self._lessor.leases:
                self._lessor.reset(grant.ID, grant.TTL)
            else:
                self._lessor.grant(grant.ID, grant.TTL, self._clock())
            if budget.spend(2):
                yield
        unused = list(changes.revokes)
        for _, events in groupby(changes.events, _revision_of):
            self._store.begin()
            for event in events:
                kv = event.kv
                if event.type == Event.DELETE:
                    self._writer.delete([kv.key])
                else:
                    self._writer.write(kv.key, kv.value, kv.lease)
                if budget.spend(4, kv.ByteSize()):
                    yield
            # Some leases end with their last key. Put off ending them until all copied revisions
            # are replayed, because the check before the replay has allowed later revisions to use
            # these leases.
            unused += self._lessor.emptied
            self._lessor.emptied.clear()
            self._end_write()
        self._lessor.end_unused(unused)
        if changes.compact_revision > max(0, self._store.compact_revision):
            self._compact(rpc.CompactionRequest(revision=changes.compact_revision))

    def _finish(self) -> None:
        # Give every lease its full TTL: the source cluster may have renewed a lease since its
        # snapshot recorded the remaining time.
        for lease in self._lessor.leases.values():
            if lease.remaining:
                self._lessor.reset(lease.id, lease.ttl)
        self._drop_parts()
        self._session, self._copied_revision = MIGRATION_FORMAT.unpack(MIGRATION_ENDED)
        self._store.backend.set(META_TABLE, MIGRATION_KEY, MIGRATION_ENDED)
        self._activate(active=False)

    def _activate(self, *, active: bool) -> None:
        if active == self.active:
            return
        self.active = active
        if active:
            self._lessor.freeze()
        else:
            self._lessor.thaw(self._clock())
        self.changed()

    def _save(self) -> None:
        self._copied_revision = self._store.revision
        self._store.backend.set(
            META_TABLE, MIGRATION_KEY, MIGRATION_FORMAT.pack(self._session, self._copied_revision)
        )

    def _drop_parts(self) -> None:
        for number in range(len(self._parts)):
            self._store.backend.set(META_TABLE, _part_key(number), None)
        self._parts = []


def _part_key(number: int) -> bytes:
    return _PART_KEY + b"%010d" % number


def _revision_of(event: Event) -> int:
    return event.kv.mod_revision


def _aborted(reason: str) -> RpcError:
    return RpcError(Code.ABORTED, f"pykvd: the destination is not a copy any more: {reason}")


def _invalid(reason: str) -> RpcError:
    return RpcError(Code.INVALID_ARGUMENT, f"pykvd: invalid request to fill: {reason}")
