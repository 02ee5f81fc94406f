"""The state machine of a cluster that migrate-from fills."""

from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event, KeyValue
from pykvd.pb.migration_pb2 import Changes, FillRequest
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF
from pykvd.store.lessor import MAX_TTL
from pykvd.store.mvcc.hash import hash_kv
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.tables import MIGRATION_FORMAT, MIGRATION_KEY
from tests.unit.store.apply.machine import Machine, delete_op, put_op

LEASE = 7
LATER = 1e6


@pytest.fixture
def machine() -> Iterator[Machine]:
    """At revision 2, being filled, with a lease of 60 seconds of which 3 were left."""
    made = at_level_2()
    made.grant(LEASE)
    made.put(b"leased", lease=LEASE)
    made.apply(Command.LEASE_CHECKPOINT, checkpoint(3))
    made.applier.lessor.promote(0, 0)
    fill(made, FillRequest.BEGIN)
    yield made
    made.close()


def at_level_2() -> Machine:
    machine = Machine()
    machine.apply(Command.LEVEL, LevelRequest(level=2, identity="ab" * 16))
    return machine


def checkpoint(remaining: int, lease: int = LEASE) -> rpc.LeaseCheckpointRequest:
    return rpc.LeaseCheckpointRequest(checkpoints=[{"ID": lease, "remaining_TTL": remaining}])


def fill(machine: Machine, action: int = FillRequest.REPEAT, **fields: object) -> None:
    fields = {"session": 1, "revision": machine.disk.store.revision} | fields
    machine.applier.apply(Command.FILL, FillRequest(action=action, **fields))


def event(revision: int, key: bytes = b"k", lease: int = 0, kind: int = Event.PUT) -> Event:
    return Event(type=kind, kv=KeyValue(key=key, mod_revision=revision, lease=lease))


def restart(machine: Machine) -> None:
    machine.commit()
    machine.reload()
    machine.applier.lessor.promote(machine.now, 0)


@pytest.mark.parametrize("by", ["the end", "a grant"])
def test_a_lease_that_ends_with_its_last_key_still_does_so_after_a_migration_and_restart(
    machine: Machine, by: str
) -> None:
    machine.applier.grant(rpc.LeaseGrantRequest(ID=8, TTL=60), bound=True)
    machine.applier.lessor.checkpoint(8, 3, 0)
    grants = [{"ID": 8, "TTL": 90}] if by == "a grant" else []
    fill(machine, data=Changes(grants=grants, events=[event(3, lease=8)]).SerializeToString())
    fill(machine, FillRequest.FINISH)
    restart(machine)
    machine.put(b"k")
    assert list(machine.applier.lessor.leases) == [LEASE]


def test_a_migration_batch_may_reuse_a_lease_after_detaching_its_last_key(machine: Machine) -> None:
    for lease in (8, 9):
        machine.applier.grant(rpc.LeaseGrantRequest(ID=lease, TTL=60), bound=True)
    events = [event(3, lease=8), event(4, lease=9), event(5, lease=8)]
    fill(machine, data=Changes(events=events).SerializeToString())
    leases = machine.applier.lessor.leases
    assert (list(leases), leases[8].keys) == ([LEASE, 8], {b"k"})


def test_no_lease_expires_while_a_migration_runs(machine: Machine) -> None:
    for _ in range(2):
        assert machine.applier.lessor.expired(LATER, 10) == []
        expiry = machine.apply(Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=LEASE), ITSELF)
        assert b"leases are frozen" in expiry
        machine.apply(Command.LEASE_CHECKPOINT, rpc.LeaseCheckpointRequest())
        machine.applier.apply(Command.LEASE_CHECKPOINT, checkpoint(2), ITSELF)
        machine.apply(Command.LEASE_CHECKPOINT, checkpoint(0, lease=404))
        machine.delete(b"missing")
        restart(machine)
    assert machine.get(b"leased")


@pytest.mark.parametrize(
    "end",
    [
        lambda machine: fill(machine, FillRequest.FINISH),
        lambda machine: machine.put(b"k"),
        lambda machine: machine.delete(b"leased"),
        lambda machine: machine.grant(8, 1000),
        lambda machine: machine.apply(Command.LEASE_CHECKPOINT, checkpoint(0)),
    ],
)
def test_leases_get_their_full_ttl_when_the_migration_ends(
    machine: Machine, end: Callable[[Machine], object]
) -> None:
    machine.now = LATER
    end(machine)
    for _ in range(2):
        assert machine.applier.lessor.expired(LATER + 59, 10) == []
        assert machine.applier.lessor.expired(LATER + 60, 10) == [LEASE]
        assert machine.applier.migration.has_ended
        with pytest.raises(RpcError, match="another client writes to it"):
            fill(machine)
        restart(machine)


def test_revoking_the_migrations_lease_ends_the_migration(machine: Machine) -> None:
    machine.applier.apply(Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=LEASE))
    assert not machine.applier.migration.active


def test_a_begin_command_after_a_finished_migration_makes_the_migration_active_again(
    machine: Machine,
) -> None:
    fill(machine, FillRequest.FINISH)
    fill(machine, FillRequest.BEGIN)
    assert machine.applier.migration.active
    assert not machine.applier.migration.has_ended


def test_a_lease_with_the_maximum_ttl_is_migrated(machine: Machine) -> None:
    fill(machine, data=Changes(grants=[{"ID": 8, "TTL": MAX_TTL}]).SerializeToString())
    assert machine.applier.lessor.leases[8].ttl == MAX_TTL


def test_a_compaction_revision_repeated_in_two_migration_batches_is_accepted(
    machine: Machine,
) -> None:
    for revision in (3, 4):
        fill(
            machine, data=Changes(events=[event(revision)], compact_revision=3).SerializeToString()
        )
        assert machine.disk.store.compact_revision == 3


def test_a_stale_migration_flag_of_an_older_release_does_not_stop_lease_expiry(
    machine: Machine,
) -> None:
    machine.disk.store.backend.set("meta", MIGRATION_KEY, MIGRATION_FORMAT.pack(1, 1))
    restart(machine)
    assert machine.applier.lessor.expired(LATER, 10) == [LEASE]


@pytest.mark.parametrize(
    ("changes", "fields", "text"),
    [
        (Changes(), {"revision": 1}, "it is at revision 2"),
        (Changes(), {"session": 2}, "another migrate-from has taken over"),
        (Changes(), {"offset": 5}, "starts at byte 5 instead of 0"),
        (Changes(), {"data": b"\xff"}, "cannot be parsed"),
        (Changes(), {"action": 9}, "unknown action 9"),
        (Changes(events=[event(3), event(5)]), {}, "revision 5 comes instead of 4"),
        (Changes(events=[event(3), event(4, lease=9)]), {}, "unknown lease"),
        (Changes(events=[event(3), event(3, b"")]), {}, "empty key"),
        (Changes(events=[event(3, b"leased", kind=Event.DELETE)] * 2), {}, "deletes a key that"),
        (Changes(events=[event(3)], compact_revision=4), {}, "cannot be compacted yet"),
        (Changes(grants=[{"ID": 8, "TTL": 5}, {"ID": 9}]), {}, "impossible TTL"),
        (Changes(grants=[{"TTL": 5}]), {}, "has no id"),
    ],
)
def test_a_refused_migration_request_leaves_revision_and_leases_unchanged(
    machine: Machine, changes: Changes, fields: dict[str, object], text: str
) -> None:
    with pytest.raises(RpcError, match=text):
        fill(machine, **{"data": changes.SerializeToString()} | fields)
    assert (machine.disk.store.revision, list(machine.applier.lessor.leases)) == (2, [LEASE])


def test_out_of_memory_while_parsing_a_migration_batch_is_fatal_instead_of_a_refusal(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other members carry them out, so this one must stop."""
    changes = Mock(**{"FromString.side_effect": DecodeError("Arena alloc failed")})
    monkeypatch.setattr("pykvd.store.apply.migration.Changes", changes)
    with pytest.raises(DecodeError):
        fill(machine)


def test_a_migrated_revoke_removes_the_lease_only_if_it_has_no_keys(machine: Machine) -> None:
    for events, left in (([], [LEASE]), ([event(3, b"leased")], [])):
        fill(machine, data=Changes(events=events, revokes=[LEASE]).SerializeToString())
        restart(machine)
        assert list(machine.applier.lessor.leases) == left


KEYS = st.sampled_from([b"a", b"b", b"c", b"d"])
OPS = st.builds(put_op, KEYS, lease=st.sampled_from([0, LEASE])) | st.builds(delete_op, KEYS, KEYS)


@given(st.lists(st.lists(OPS, max_size=4), max_size=8), st.integers(5, 200), st.integers(0, 4))
def test_migrating_changes_in_chunks_across_a_restart_reproduces_the_source_store(
    transactions: list[list[rpc.RequestOp]], part_bytes: int, restart_after: int
) -> None:
    source, copy = Machine(), at_level_2()
    changes = Changes(grants=[{"ID": LEASE, "TTL": 60}])

    def record(revision: int, events: list) -> None:
        for each in events:
            kind = Event.DELETE if each.record_id & TOMBSTONE else Event.PUT
            added = changes.events.add(type=kind, kv=parse(each.framed))
            added.kv.mod_revision = revision

    try:
        source.applier.listeners.append(record)
        source.grant(LEASE)
        for operations in transactions:
            source.txn(rpc.TxnRequest(success=operations))
        data = changes.SerializeToString()
        # The parts of an earlier session are dropped.
        fill(copy, FillRequest.BEGIN, session=5)
        fill(copy, session=5, data=b"stale", more=True)
        fill(copy, FillRequest.BEGIN)
        for number, offset in enumerate(range(0, len(data), part_bytes)):
            end = offset + part_bytes
            fill(copy, data=data[offset:end], offset=offset, more=end < len(data))
            if number == restart_after:
                restart(copy)
        fill(copy, FillRequest.FINISH)
        assert content(copy) == content(source)
    finally:
        source.close()
        copy.close()


def content(machine: Machine) -> object:
    leased = machine.applier.lessor.leases[LEASE].keys
    restart(machine)
    store = machine.disk.store
    parts = [key for key, _ in store.backend.table("meta") if key.startswith(MIGRATION_KEY + b"_")]
    return hash_kv(store.backend.environment, store.revision, -1), store.revision, leased, parts
