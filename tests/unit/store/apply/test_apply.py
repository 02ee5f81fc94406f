"""Commands one by one: leases, alarms, compaction, what is refused under an alarm."""

import pytest
from google.protobuf.message import Message

from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.migration_pb2 import FillRequest
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply.commands import Command
from pykvd.store.lessor import MAX_TTL
from pykvd.store.membership import Action, Member, MemberChange
from tests.unit.store.apply.machine import MIN_TTL, Machine

ACTIVATE = rpc.AlarmRequest.ACTIVATE
DEACTIVATE = rpc.AlarmRequest.DEACTIVATE
GET = rpc.AlarmRequest.GET


def alarm(machine: Machine, action: int, kind: int, member: int = 0) -> list[tuple[int, int]]:
    request = rpc.AlarmRequest(action=action, alarm=kind, memberID=member)  # type: ignore[arg-type]  # open enums
    reply = rpc.AlarmResponse.FromString(machine.applier.apply(Command.ALARM, request))
    return [(each.memberID, each.alarm) for each in reply.alarms]


def revoke(machine: Machine, lease_id: int) -> int:
    reply = machine.applier.apply(Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease_id))
    return rpc.LeaseRevokeResponse.FromString(reply).header.revision


def compact(machine: Machine, revision: int) -> None:
    machine.applier.apply(Command.COMPACT, rpc.CompactionRequest(revision=revision))


# Leases


@pytest.mark.parametrize(
    ("asked", "granted"), [(60, 60), (1, MIN_TTL), (0, MIN_TTL), (-5, MIN_TTL), (MAX_TTL, MAX_TTL)]
)
def test_a_lease_ttl_below_the_minimum_is_raised_to_the_minimum(
    machine: Machine, asked: int, granted: int
) -> None:
    reply = machine.grant(-9, asked)
    assert (reply.ID, reply.TTL, reply.header.revision) == (-9, granted, 1)
    machine.commit()
    machine.reload()
    assert machine.applier.lessor.leases[-9].ttl == granted


@pytest.mark.parametrize(
    ("logged", "granted"),
    [("08011007", MIN_TTL), ("08011007c03e01", 1), ("1007c03e01", 1)],
    ids=["1 s by 0.12.0", "1 s, final", "0 s, marked by a client of 0.12.0"],
)
def test_a_logged_grant_is_raised_to_the_minimum_unless_its_ttl_is_final(
    machine: Machine, logged: str, granted: int
) -> None:
    request = rpc.LeaseGrantRequest.FromString(bytes.fromhex(logged))
    machine.applier.apply(Command.LEASE_GRANT, request)
    assert machine.applier.lessor.leases[7].ttl == granted


def test_duplicate_or_too_long_grants_and_unknown_revokes_are_refused(machine: Machine) -> None:
    machine.grant(7)
    with pytest.raises(RpcError, match="lease already exists"):
        machine.grant(7)
    with pytest.raises(RpcError, match="too large lease TTL"):
        machine.grant(8, MAX_TTL + 1)
    with pytest.raises(RpcError, match="requested lease not found"):
        revoke(machine, 8)
    assert list(machine.applier.lessor.leases) == [7]


def test_a_put_moves_its_key_between_leases(machine: Machine) -> None:
    leases = machine.applier.lessor.leases
    for lease_id in (7, 8):
        machine.grant(lease_id)
    machine.put(b"k", lease=7)
    assert (leases[7].keys, leases[8].keys) == ({b"k"}, set())
    machine.put(b"k", lease=8)
    assert (leases[7].keys, leases[8].keys) == (set(), {b"k"})
    machine.put(b"k", ignore_lease=True)
    assert leases[8].keys == {b"k"}
    machine.put(b"k", lease=8)
    assert leases[8].keys == {b"k"}
    machine.put(b"k")
    assert leases[8].keys == set()
    machine.put(b"k", lease=8)
    machine.delete(b"k")
    assert leases[8].keys == set()


def test_a_put_with_an_unknown_lease_writes_nothing(machine: Machine) -> None:
    with pytest.raises(RpcError, match="requested lease not found"):
        machine.put(b"k", lease=7)
    # The lease is looked up before the key.
    with pytest.raises(RpcError, match="requested lease not found"):
        machine.put(b"k", b"", lease=7, ignore_value=True)
    assert machine.disk.store.revision == 1


def test_a_revoke_deletes_its_keys_in_order_in_one_revision(machine: Machine) -> None:
    machine.grant(7)
    for key in (b"c", b"a", b"b"):
        machine.put(key, lease=7)
    machine.put(b"other")
    events = []
    machine.applier.listeners.append(lambda revision, found: events.append((revision, found)))
    assert revoke(machine, 7) == 6
    ((revision, found),) = events
    assert (revision, [event.key for event in found]) == (6, [b"a", b"b", b"c"])
    assert machine.get(b"\0", b"\0") == [(b"other", b"v")]
    machine.grant(8)
    assert revoke(machine, 8) == 6
    assert len(events) == 1


# Puts


def test_a_put_can_return_the_previous_pair_and_keep_its_value_or_lease(machine: Machine) -> None:
    machine.grant(7)
    assert not machine.put(b"k", b"1", lease=7, prev_kv=True).HasField("prev_kv")
    reply = machine.put(b"k", b"", ignore_value=True, ignore_lease=True, prev_kv=True)
    assert (reply.prev_kv.value, reply.prev_kv.lease, reply.prev_kv.version) == (b"1", 7, 1)
    reply = machine.put(b"k", b"", ignore_value=True, prev_kv=True)
    assert (reply.prev_kv.value, reply.prev_kv.lease, reply.prev_kv.version) == (b"1", 7, 2)
    reply = machine.put(b"k", b"2", ignore_lease=True, prev_kv=True)
    assert (reply.prev_kv.value, reply.prev_kv.lease, reply.prev_kv.version) == (b"1", 0, 3)
    with pytest.raises(RpcError, match="key not found"):
        machine.put(b"none", ignore_lease=True)


def test_a_put_with_ignore_value_keeps_the_value_without_returning_it(machine: Machine) -> None:
    machine.put(b"k", b"1")
    assert not machine.put(b"k", b"", ignore_value=True).HasField("prev_kv")
    assert machine.get(b"k") == [(b"k", b"1")]


def test_a_delete_with_prev_kv_returns_the_deleted_pairs(machine: Machine) -> None:
    for key in (b"a", b"b", b"c"):
        machine.put(key, key)
    request = rpc.DeleteRangeRequest(key=b"a", range_end=b"c", prev_kv=True)
    reply = rpc.DeleteRangeResponse.FromString(machine.applier.apply(Command.DELETE_RANGE, request))
    assert (reply.deleted, reply.header.revision) == (2, 5)
    assert [kv.value for kv in reply.prev_kvs] == [b"a", b"b"]
    nothing = machine.delete(b"x", b"a")
    assert (nothing.deleted, nothing.header.revision) == (0, 5)


@pytest.mark.parametrize(
    ("keys", "migrating", "waits"), [(2, False, False), (3, False, True), (3, True, False)]
)
def test_a_large_range_delete_stays_invisible_until_it_is_released_except_in_a_migration(
    machine, keys, migrating, waits
):
    machine.apply(Command.LEVEL, LevelRequest(level=2))
    for number in range(keys):
        machine.put(b"k%d" % number)
    applier = machine.applier
    if migrating:
        applier.apply(Command.FILL, FillRequest(action="BEGIN", revision=1 + keys))
    applier.large_changes, applier.hooks.may_show = 2, lambda: False
    applier.start(Command.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k", range_end=b"l"))
    assert applier.key_count == (keys if waits else 0)


# Alarms


def test_alarms_can_be_activated_listed_and_deactivated_and_survive_a_reload(
    machine: Machine,
) -> None:
    assert alarm(machine, ACTIVATE, rpc.NOSPACE, 5) == [(5, rpc.NOSPACE)]
    assert alarm(machine, ACTIVATE, rpc.NOSPACE, 5) == [(5, rpc.NOSPACE)]
    assert alarm(machine, ACTIVATE, rpc.CORRUPT, 0) == [(0, rpc.CORRUPT)]
    assert alarm(machine, ACTIVATE, rpc.NONE, 5) == []
    assert alarm(machine, GET, rpc.NONE) == [(0, rpc.CORRUPT), (5, rpc.NOSPACE)]
    assert alarm(machine, GET, rpc.NOSPACE) == [(5, rpc.NOSPACE)]
    # Member 0 means member 0, not all.
    assert alarm(machine, DEACTIVATE, rpc.NOSPACE, 0) == []
    machine.commit()
    machine.reload()
    assert alarm(machine, GET, rpc.NONE) == [(0, rpc.CORRUPT), (5, rpc.NOSPACE)]
    assert alarm(machine, DEACTIVATE, rpc.NOSPACE, 5) == [(5, rpc.NOSPACE)]
    assert alarm(machine, DEACTIVATE, rpc.CORRUPT, 0) == [(0, rpc.CORRUPT)]
    machine.commit()
    machine.reload()
    assert alarm(machine, GET, rpc.NONE) == []


@pytest.mark.parametrize("kind", [-1, 3, (1 << 31) - 1, -(1 << 31)])
@pytest.mark.parametrize("member", [0, (1 << 64) - 1])
def test_alarm_requests_with_unknown_enum_values_do_not_stop_the_applier(
    machine: Machine, kind: int, member: int
) -> None:
    """Enums are open: whatever is in the log is applied again at every start."""
    assert alarm(machine, ACTIVATE, kind, member) == [(member, kind)]
    machine.commit()
    machine.reload()
    assert alarm(machine, GET, kind) == [(member, kind)]
    assert alarm(machine, 9, kind) == []
    machine.put(b"k")
    assert alarm(machine, DEACTIVATE, kind, member) == [(member, kind)]


REQUESTS: dict[str, tuple[Command, Message]] = {
    "put": (Command.PUT, rpc.PutRequest(key=b"k")),
    "txn with put": (
        Command.TXN,
        rpc.TxnRequest(failure=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"k"))]),
    ),
    "txn without": (
        Command.TXN,
        rpc.TxnRequest(
            success=[rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k"))]
        ),
    ),
    "delete": (Command.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k")),
    "compact": (Command.COMPACT, rpc.CompactionRequest(revision=0)),
    "grant": (Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=9, TTL=60)),
    "revoke": (Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)),
    "publish": (Command.PUBLISH, rpc.Member(ID=1)),
}


@pytest.mark.parametrize(
    ("kind", "refused", "text"),
    [
        (rpc.NOSPACE, {"put", "txn with put", "grant"}, "mvcc: database space exceeded"),
        (rpc.CORRUPT, set(REQUESTS) - {"publish"}, "corrupt cluster"),
    ],
)
@pytest.mark.parametrize("reload", [False, True])
def test_each_alarm_refuses_exactly_its_commands_until_it_is_deactivated(
    machine: Machine, kind: int, refused: set[str], text: str, reload: bool
) -> None:
    machine.grant(7)
    alarm(machine, ACTIVATE, kind, 3)
    if reload:
        machine.commit()
        machine.reload()
    for name, (command, request) in REQUESTS.items():
        answer = machine.apply(command, request)
        assert (text.encode() in answer) is (name in refused), name
    if kind == rpc.CORRUPT:
        assert list(machine.applier.lessor.leases) == [7]
    alarm(machine, DEACTIVATE, kind, 3)
    machine.put(b"k")


def test_with_nospace_and_corrupt_alarms_a_put_reports_corruption(machine: Machine) -> None:
    alarm(machine, ACTIVATE, rpc.NOSPACE)
    alarm(machine, ACTIVATE, rpc.CORRUPT)
    with pytest.raises(RpcError, match="corrupt cluster"):
        machine.put(b"k")


# Compaction, members


def test_compaction_refuses_future_and_compacted_revisions_and_survives_a_reload(
    machine: Machine,
) -> None:
    for _ in range(3):
        machine.put(b"k")
    calls = []
    machine.applier.hooks.compacted = lambda: calls.append(machine.disk.store.compact_revision)
    with pytest.raises(RpcError, match="has been compacted"):
        compact(machine, -1)
    compact(machine, 0)
    with pytest.raises(RpcError, match="has been compacted"):
        compact(machine, 0)
    with pytest.raises(RpcError, match="is a future revision"):
        compact(machine, 5)
    compact(machine, 4)
    with pytest.raises(RpcError, match="has been compacted"):
        compact(machine, 3)
    assert calls == [0, 4]
    machine.commit()
    machine.reload()
    assert machine.disk.store.compact_revision == 4


def test_a_members_published_name_and_client_urls_survive_a_reload(machine: Machine) -> None:
    machine.applier.change_member(MemberChange(Action.ADD, Member(1, "", ("http://a:2380",)), 1, 1))
    request = rpc.Member(ID=1, name="n", clientURLs=["http://c:2379"])
    machine.applier.apply(Command.PUBLISH, request)
    machine.applier.apply(Command.PUBLISH, rpc.Member(ID=2, name="stranger"))
    machine.commit()
    machine.reload()
    published = Member(1, "n", ("http://a:2380",), ("http://c:2379",))
    assert machine.applier.membership.members == {1: published}


def test_a_second_downgrade_is_refused_until_the_first_is_cancelled(machine: Machine) -> None:
    for action, version, is_refused, target in (
        ("ENABLE", "3.5.0", False, "3.5.0"),
        ("ENABLE", "3.4.0", True, "3.5.0"),
        ("CANCEL", "", False, ""),
    ):
        request = rpc.DowngradeRequest(action=action, version=version)
        assert (b"in progress" in machine.apply(Command.DOWNGRADE, request)) == is_refused
        machine.commit()
        machine.reload()
        assert machine.applier.downgrade_target == target


def test_a_lease_checkpoint_survives_a_reload(machine: Machine) -> None:
    machine.grant(7)
    checkpoints = [
        rpc.LeaseCheckpoint(ID=7, remaining_TTL=5),
        rpc.LeaseCheckpoint(ID=8, remaining_TTL=5),
    ]
    request = rpc.LeaseCheckpointRequest(checkpoints=checkpoints)
    machine.applier.apply(Command.LEASE_CHECKPOINT, request)
    machine.commit()
    machine.reload()
    (lease,) = machine.applier.lessor.leases.values()
    assert (lease.id, lease.ttl, lease.remaining) == (7, 60, 5)
