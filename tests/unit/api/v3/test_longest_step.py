"""No request does much in one iteration of the loop, with many small items or a few large ones.

Work is counted in lines of Python and in bytes read from the store; the node's clocks count the
same, so that no time is measured.
"""

import asyncio
from statistics import median
from types import SimpleNamespace

import pytest

from pykvd.api.http import make_v2_store
from pykvd.api.v2.changes import KeyRequest
from pykvd.api.v2.keys import Keys
from pykvd.api.v2.records import node_key
from pykvd.cluster.node.machine import THIS_MACHINE
from pykvd.cluster.node.observation.loop_steps import LoopSteps
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.steps import READ_SLICE_S
from pykvd.common.version import build
from pykvd.net.transport.grpc import unframed
from pykvd.pb import auth_pb2
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import BatchId, Command, encode_batch
from pykvd.store.mvcc.backend.backend import Backend
from tests.harness.steps import Steps, counting
from tests.unit.api.v3.measured import AUTH, KV, LEASE, QUIET, TIMELINE, Asked, Member
from tests.unit.cluster.node.running import HeldLog, start_node
from tests.unit.store.mvcc.disk import put_alone

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(build() == "compiled", reason="counts lines of Python"),
]

#: A slice of 5 ms is 2000 lines, or 200 kB.
LINE_S, BYTE_S = 2.5e-6, 2.5e-8
STEP = 20
ALL = {"key": b"a/", "range_end": b"a0"}
HELD = 10**6
WATCH = "/etcdserverpb.Watch/Watch"
PUT = {"request_put": {"key": b"other"}}


class Work:
    """What the loop has done, in seconds of the counting clock."""

    def __init__(self):
        self.steps, self.read = Steps(), 0

    def __call__(self):
        return self.steps.count * LINE_S + self.read * BYTE_S

    async def of(self, coroutine):
        """The longest iteration while a coroutine runs, and all of them together."""
        with counting() as self.steps:
            task, marks = asyncio.create_task(coroutine), [self()]
            while not task.done():
                await asyncio.sleep(0)
                marks.append(self())
        await task
        return max(map(float.__sub__, marks[1:], marks)), marks[-1] - marks[0]


@pytest.fixture
def work(monkeypatch):
    work = Work()

    def count(name, records):
        method = getattr(Backend, name)

        def counted(*arguments):
            result = method(*arguments)
            work.read += sum(map(len, records(result)))
            return result

        monkeypatch.setattr(Backend, name, counted)

    count("get", lambda framed: [framed])
    count("get_some", lambda records: records)
    count("slice_since", lambda result: result[1])
    return work


@pytest.fixture
async def member(tmp_path, work):
    machine = THIS_MACHINE._replace(stopwatch=work, apply_stopwatch=work)
    # Lines about slow requests would count as work.
    config = QUIET._replace(slow_apply=1e9, slow_request=1e9)
    node, failures = await start_node(tmp_path, HeldLog, machine=machine, config=config)
    member = Member(node, tmp_path, 0)
    node.store.step = STEP
    yield member
    member.services.stop()
    await node.stop()
    assert not failures


def fill(member, count, size):
    """Every key is written twice, so that old revisions must be read from their records."""
    for number in (*range(count), *range(count)):
        put = rpc.PutRequest(key=b"a/%05d" % number, value=bytes(size), lease=HELD)
        member.node.applier.apply(Command.PUT, put)


async def ask(member, path, request):
    call = await member.ask(path, [request])
    assert not call.error
    return call.messages[0]


async def watch(member, count, then=None, **options):
    """Watch ALL, make a request, and wait for so many events."""
    call = Asked("", 0)
    call.send_shared = lambda framed, count=1: [*map(call.send, unframed(framed, count))]
    receiver = member.services.streams[WATCH](call)
    create = rpc.WatchRequest(create_request={**ALL, "prev_kv": True, **options})
    receiver.message_received(create.SerializeToString())
    if then:
        await ask(member, *then)
    while count > 0:
        await asyncio.sleep(0)
        while call.messages:
            count -= len(rpc.WatchResponse.FromString(call.messages.pop()).events)
    assert count == 0
    receiver.closed()


def requests(member, count):
    old = member.node.store.revision - count
    gets = [{"request_range": {"key": b"a/%05d" % number}} for number in range(min(count, 60))]
    unequal = {**ALL, "target": "VALUE", "result": "NOT_EQUAL", "value": b"x"}
    ranges = {
        "all": {},
        "old keys": {"keys_only": True, "revision": old},
        "filtered": {"min_create_revision": 2, "revision": old},
        "by value": {"sort_target": "VALUE", "sort_order": "DESCEND"},
    }
    txns = {
        "read": {"success": [{"request_range": ALL}]},
        "write and read": {"success": [PUT, {"request_range": ALL}]},
        "compare": {"compare": [unequal], "success": [PUT]},
        "compare and read": {"compare": [unequal]},
        "gets": {"success": gets},
        "gets and put": {"success": [*gets, PUT]},
    }
    for name, options in ranges.items():
        yield name, ask(member, KV + "Range", rpc.RangeRequest(**ALL, **options))
    for name, fields in txns.items():
        yield name, ask(member, KV + "Txn", rpc.TxnRequest(**fields))
    yield "history", watch(member, count, start_revision=old + 1)


@pytest.mark.parametrize("ending", ["delete", "revoke"])
@pytest.mark.parametrize(("count", "size"), [(2000, 1), (60, 40_000)])
async def test_no_large_request_blocks_one_event_loop_iteration_for_long(
    member, work, count, size, ending
):
    fill(member, count, size)
    found = {}
    if ending == "delete":
        found = {name: await work.of(request) for name, request in requests(member, count)}
        last = KV + "DeleteRange", rpc.DeleteRangeRequest(**ALL, prev_kv=True)
    else:
        last = LEASE + "LeaseRevoke", rpc.LeaseRevokeRequest(ID=HELD)
    found[ending] = await work.of(watch(member, count, last))
    assert {name: each for name, (each, _) in found.items() if each > 0.02} == {}
    # Without slices they would be too long.
    assert sum(whole > 0.03 for _, whole in found.values()) >= len(found) - 2
    assert found[ending][1] > 0.03


def long_reading(member, count, kind):
    old = member.node.store.revision - count
    if kind == "history":
        return asyncio.create_task(watch(member, count, start_revision=old + 1))
    order = {"sort_target": "CREATE", "sort_order": "DESCEND"} if kind == "sorted" else {}
    request = rpc.RangeRequest(**ALL, **order, revision=old)
    return asyncio.create_task(ask(member, KV + "Range", request))


@pytest.mark.in_ci("old")
@pytest.mark.parametrize("kind", ["old", "sorted", "history"])
async def test_a_put_during_a_long_read_waits_less_than_one_time_slice(member, work, kind):
    async def put():
        started = work()
        await ask(member, KV + "Put", rpc.PutRequest(key=b"lone"))
        return work() - started

    with counting() as work.steps:
        alone = await put()
    fill(member, 2000, 1)
    with counting() as work.steps:
        reading, beside = long_reading(member, 2000, kind), []
        while not reading.done():
            beside.append(await put())
        await reading
    assert median(beside) < alone + READ_SLICE_S
    assert len(beside) > 10


@pytest.mark.in_ci("0.0005-old")
@pytest.mark.parametrize("kind", ["old", "history"])
@pytest.mark.parametrize("busy_s", [0.0005, 0.002, 0.01])
async def test_a_long_read_gets_at_least_a_fifth_of_the_time_of_a_busy_event_loop(
    member, work, kind, busy_s
):
    fill(member, 2000, 1)
    with counting() as work.steps:
        started, others, reading = work(), 0.0, long_reading(member, 2000, kind)
        while not reading.done():
            work.read += busy_s / BYTE_S
            others += busy_s
            await asyncio.sleep(0)
        await reading
    assert others < 0.8 * (work() - started)


@pytest.mark.parametrize(
    "options",
    [{"limit": 1, "sort_target": "CREATE", "sort_order": "DESCEND"}, {"keys_only": True}],
)
async def test_the_small_range_fast_path_gives_up_on_a_range_of_many_keys_without_scanning_them(
    member, options
):
    fill(member, 10 * STEP, 1)
    with counting() as steps:
        assert member.node.store.small_range(rpc.RangeRequest(**ALL, **options)) is None
    assert steps.count < 200


@pytest.mark.parametrize("count", [1100, 1500], ids=["few are left", "many are left"])
async def test_lease_time_to_live_never_lists_keys_from_a_half_applied_write(member, work, count):
    fill(member, count, 1)
    request = rpc.LeaseTimeToLiveRequest(ID=HELD, keys=True)

    async def keys():
        answer = await ask(member, LEASE + "LeaseTimeToLive", request)
        return list(rpc.LeaseTimeToLiveResponse.FromString(answer).keys)

    async def during_a_deletion():
        deletion = rpc.DeleteRangeRequest(key=b"a/00001", range_end=b"a0")
        deleting = asyncio.create_task(ask(member, KV + "DeleteRange", deletion))
        while not member.node.store.suspended:  # noqa: ASYNC110 - it lasts a few iterations
            await asyncio.sleep(0)
        names = pb.NamesRequest(separator=b"/")
        left, tree = await asyncio.gather(keys(), ask(member, "/pykvdpb.Tree/Names", names))
        assert left == [b"a/00000"]
        assert [name.keys for name in pb.NamesResponse.FromString(tree).names] == [1]
        await deleting

    assert await keys() == [b"a/%05d" % number for number in range(count)]
    await work.of(during_a_deletion())


@pytest.mark.parametrize("nested", [False, True])
async def test_too_many_operations_are_refused_before_they_are_decoded(member, nested):
    ops = [{"request_range": {"key": b"k"}}] * 50_000
    request = rpc.TxnRequest(success=[{"request_txn": {"failure": ops}}] if nested else ops)
    with counting() as steps:
        call = await member.ask(KV + "Txn", [request])
    assert call.error == Failure.TOO_MANY_OPS.text
    assert steps.count < 10_000


async def test_a_watch_progress_response_is_sent_after_the_pending_events(member):
    fill(member, 500, 1)
    call = Asked("", 3)
    call.send_shared = lambda framed, count=1: [*map(call.send, unframed(framed, count))]
    receiver = member.services.streams[WATCH](call)
    receiver.message_received(rpc.WatchRequest(create_request=ALL).SerializeToString())
    member.node.applier.apply(Command.DELETE_RANGE, rpc.DeleteRangeRequest(**ALL))
    member.node.hub.flush()
    assert member.node.hub.busy
    receiver.message_received(rpc.WatchRequest(progress_request={}).SerializeToString())
    await call.ended.wait()
    _, events, progress = map(rpc.WatchResponse.FromString, call.messages)
    assert (len(events.events), progress.watch_id) == (500, -1)
    receiver.closed()


def nested_puts(outer, inner):
    def leaf(*numbers):
        return {"request_txn": {"success": [{"request_put": {"key": b"n/%d/%d" % numbers}}]}}

    rows = [[leaf(row, column) for column in range(inner)] for row in range(outer)]
    return rpc.TxnRequest(success=[{"request_txn": {"success": row}} for row in rows])


async def test_a_large_nested_txn_is_validated_without_blocking_the_event_loop(member, work):
    request = nested_puts(15, 20)
    longest, _ = await work.of(ask(member, KV + "Txn", request))
    assert longest < 0.04
    assert member.node.store.index.count(b"n/", b"n0") == 300
    request.success.add().request_put.key = b"n/7/7"
    assert (await member.ask(KV + "Txn", [request])).error == Failure.DUPLICATE_KEY.text


async def test_a_large_nested_txn_from_another_member_is_applied_without_blocking_the_loop(
    member, work
):
    batches, payload = member.node.writes.batches, nested_puts(15, 40).SerializeToString()

    async def apply():
        batches.begin_slice()
        for _ in batches.apply(99, encode_batch(BatchId(0, 0), 0, [(Command.TXN, payload)])):
            batches.end_slice()
            await asyncio.sleep(0)
            batches.begin_slice()

    longest, _ = await work.of(apply())
    assert longest < 0.03
    assert member.node.store.index.count(b"n/", b"n0") == 600


async def test_user_list_and_role_deletion_yield_to_the_event_loop_with_many_users(member, work):
    auth, names = member.node.applier.auth, [f"é{number}" for number in range(1200)]
    auth.add_role("shared")
    for name in names:
        auth.add_user(name, "", no_password=True)
        auth.grant_role(name, "shared")

    async def delete():
        request = rpc.AuthRoleDeleteRequest(role="shared")
        deleting = asyncio.create_task(ask(member, AUTH + "RoleDelete", request))
        while not deleting.done():
            held = {"shared" in auth.users[name].roles for name in (names[0], names[-1])}
            assert held == {"shared" in auth.roles}
            await asyncio.sleep(0)
        await deleting

    longest, _ = await work.of(delete())
    assert longest < 0.02
    assert not any(user.roles for user in auth.users.values())
    call = Asked("", 0)
    assert member.services.unary[AUTH + "UserList"](call, b"") is None
    assert not call.messages
    await call.ended.wait()
    assert rpc.AuthUserListResponse.FromString(call.messages[0]).users == sorted(names)


async def test_a_large_v2_directory_is_deleted_atomically_without_blocking_the_event_loop(
    member, work
):
    node, value = member.node, b'{"createdIndex":1,"modifiedIndex":1}'
    folder = rpc.PutRequest(key=node_key("/d"), value=b'{"dir":true,' + value[1:])
    node.applier.apply(Command.PUT, folder)
    for number in range(600):
        node.applier.apply(Command.PUT, rpc.PutRequest(key=node_key(f"/d/{number}"), value=value))
    store = make_v2_store(node, SimpleNamespace(admit=lambda _: True))
    store.start()
    keys, directory = Keys(store, None), store.state.tree.find("/d")

    async def delete():
        deleting = asyncio.create_task(store.change(KeyRequest("delete", "/d", recursive=True)))
        while store.state.tree.get("/d") and len(directory.children) == 600:  # noqa: ASYNC110 - brief
            await asyncio.sleep(0)
        query = SimpleNamespace(quorum=False, in_order=False, request=KeyRequest("get", "/"))
        listing, made = await asyncio.gather(
            keys._read(query), store.change(KeyRequest("set", "/d/0", "again"))
        )
        assert b'"/d"' not in listing.body
        assert (made.index, made.previous) == ((await deleting).index + 1, None)

    longest, _ = await work.of(delete())
    store.stop()
    assert longest < 0.03
    assert list(store.state.tree.find("/d").children) == ["0"]


async def test_compaction_removes_many_versions_of_one_key_in_bounded_batches(member):
    store = member.node.store
    for _ in range(12_000):
        put_alone(store, b"often", b"")
    store.compact(store.revision - 1)
    removed = [0, *(store.compacted_records for _ in store.sweep(1000)), store.compacted_records]
    assert removed[-1] == 11_998
    assert max(map(int.__sub__, removed[1:], removed)) <= 5000


async def test_responses_with_very_long_keys_are_paginated_by_bytes(member):
    keys = [b"a/%d" % number + bytes(600_000) for number in range(5)]
    for key in keys:
        member.node.applier.apply(Command.PUT, rpc.PutRequest(key=key))
    answer = await ask(member, "/pykvdpb.Tree/Names", pb.NamesRequest(prefix=b"a/"))
    names = pb.NamesResponse.FromString(answer)
    assert (len(names.names), names.next) == (2, keys[2])
    member.node.applier.apply(Command.DELETE_RANGE, rpc.DeleteRangeRequest(**ALL))
    answer = await ask(member, TIMELINE + "Deleted", pb.DeletedRequest(**ALL))
    deleted = pb.DeletedResponse.FromString(answer)
    assert (len(deleted.keys), deleted.next) == (1, keys[1])


async def test_a_short_lease_expires_without_waiting_for_a_mass_expiry(member):
    node, now = member.node, asyncio.get_running_loop().time()
    crowd, later, together = range(1, 4001), 5000, 5001
    ends = {**dict.fromkeys(crowd, now - 2), later: now - 1, together: now - 2}
    for lease_id, end in ends.items():
        ttl = 3 if lease_id == together else 60
        node.applier.apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=lease_id, TTL=ttl))
        node.applier.lessor._run_until(node.applier.lessor.leases[lease_id], end)
    for lease_id in (*crowd[::2], later, together):
        node.applier.apply(Command.PUT, rpc.PutRequest(key=b"%d" % lease_id, lease=lease_id))
    order, revoke = [], node.leader.leases._revoke
    node.leader.leases._revoke = lambda lease_id: (order.append(lease_id), revoke(lease_id))
    node.leader.leases.expire()
    for _ in range(10**6):
        if len(node.applier.lessor.leases) == 1:
            break
        assert node.writes.proposals.pending <= 500
        await asyncio.sleep(0)
    assert sorted(order) == sorted(ends)
    assert max(order.index(later), order.index(together)) < len(crowd) * 2 // 3


async def test_the_revision_times_rpc_refuses_over_10000_revisions_and_users_who_can_read_no_key(
    member,
):
    async def times(count):
        return (
            await member.ask(TIMELINE + "Times", [pb.TimesRequest(revisions=[1] * count)])
        ).error

    assert await times(10_000) == ""
    with pytest.raises(RpcError, match="at most 10000"):
        await times(10_001)
    for name in ("root", "user"):
        await ask(member, AUTH + "UserAdd", rpc.AuthUserAddRequest(name=name, password="p"))
        await ask(member, AUTH + "RoleAdd", rpc.AuthRoleAddRequest(name=name))
        await ask(
            member, AUTH + "UserGrantRole", rpc.AuthUserGrantRoleRequest(user=name, role=name)
        )
    await ask(member, AUTH + "AuthEnable", rpc.AuthEnableRequest())
    login = await ask(
        member, AUTH + "Authenticate", rpc.AuthenticateRequest(name="user", password="p")
    )
    member.token = rpc.AuthenticateResponse.FromString(login).token
    assert await times(1) == Failure.PERMISSION_DENIED.text
    assert await times(0) == ""
    member.node.applier.auth.grant_permission(
        "user", auth_pb2.Permission(permType="READ", key=b"k")
    )
    assert await times(1) == ""


@pytest.mark.slowness
async def test_a_request_that_blocks_the_event_loop_is_logged_without_its_value(
    member, work, caplog
):
    steps = member.node.timings.loop_steps = LoopSteps(0.1, cpu_time=work)
    member.node.applier.listeners.append(lambda *_: setattr(work, "read", work.read + 0.3 / BYTE_S))
    steps.tick = lambda *_: None
    await ask(member, KV + "Put", rpc.PutRequest(key=b"slow", value=b"secret"))
    (line,) = [each for each in caplog.records if "held the event loop" in each.getMessage()]
    assert "apply Put" in str(vars(line))
    assert 'key:"slow" value_size:6' in str(vars(line))
    assert "secret" not in str(vars(line))
    assert steps.longest >= 0.3


@pytest.mark.slowness
def test_a_loop_stall_using_no_cpu_is_not_logged_and_its_metric_resets_after_a_minute(caplog):
    steps = LoopSteps(0.1, cpu_time=lambda: 0.0)
    steps.tick(1.0, 0.0)
    steps.note(0.5, "Range")
    for second in range(2, 62):
        steps.tick(second, 0.001)
    assert (steps.longest, steps.long, caplog.records) == (0.5, 1, [])
    steps.tick(72.0, 0.002)
    assert steps.longest == 0.002
