"""A queue worker's take has the same effect as an ordinary Txn that names each of its keys."""

from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pykvd.common.etcd.errors import Failure
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.pb.writes_pb2 import Take
from pykvd.store.apply.commands import Command
from pykvd.store.apply.taking import BYTES_MAX
from tests.unit.store.apply.envelopes import restart, send
from tests.unit.store.apply.machine import Machine, delete_op, put_op, range_op
from tests.unit.store.apply.quotas import limit
from tests.unit.store.apply.takes import IS_OURS, JOB, MOVING, POPPING, READY, RUN, WORKER

IDS = st.sampled_from([b"%d" % number for number in range(6)])


def at_level_7():
    machine = Machine()
    machine.apply(Command.LEVEL, LevelRequest(level=7, identity="1" * 32))
    return closing(machine)


@pytest.fixture
def machine():
    with at_level_7() as made:
        yield made


def take(machine, success=MOVING, compare=(), failure=(), leases=(), *, spare=False, **fields):
    request = rpc.TxnRequest(compare=compare, success=success, failure=failure)
    sequence = machine.applier.receipts.count + 1
    sent = {"leases": leases, "spare_room": spare, "take": Take(**fields)}
    answer = send(machine, request, sequence, **sent)
    if isinstance(answer, str):
        return answer
    restart(machine)
    assert send(machine, request, sequence, **sent) == answer, "a retry gets the same response"
    return rpc.TxnResponse.FromString(answer)


def pairs(response):
    return [(each.key, each.value) for each in response.response_range.kvs]


def add_jobs(machine, count, size=1):
    for number in range(count):
        machine.put(JOB + b"%03d" % number, bytes(size))
        machine.put(READY + b"%03d" % number, b"")


def use_of(machine):
    return [(each.used_keys, each.used_bytes) for each in machine.applier.quotas.by_prefix.values()]


@settings(max_examples=60, deadline=None)
@given(
    stored=st.fixed_dictionaries({prefix: st.sets(IDS) for prefix in (READY, JOB, RUN)}),
    finished=st.lists(IDS, max_size=3),
    count=st.integers(0, 7),
    before=st.just(b"") | IDS,
    pops=st.booleans(),
    step=st.sampled_from([2, 1000]),
)
def test_a_take_changes_and_returns_what_the_same_txn_would(
    stored, finished, count, before, pops, step
):
    ready = sorted(each for each in stored[READY] if not before or each < before)
    taken = [each for each in ready[:count] if each in stored[JOB] and each not in finished]
    deleted = {READY + each for each in ready[:count]} | {JOB + each for each in finished}
    deleted |= {JOB + each for each in taken} if pops else {RUN + each for each in finished}
    ops = [delete_op(key) for key in sorted(deleted)]
    ops += [] if pops else [put_op(RUN + each, READY + each) for each in taken]
    with at_level_7() as machine, at_level_7() as plain:
        for each in (machine, plain):
            limit(each, b"q#/", max_keys=100)
            for key in sorted(prefix + name for prefix in stored for name in stored[prefix]):
                each.put(key, key)
        machine.applier.store.step = step
        fields = {"count": count, "finished": finished, "before": before}
        response = take(machine, POPPING if pops else MOVING, **fields)
        assert response.header.revision == plain.txn(rpc.TxnRequest(success=ops)).header.revision
        assert machine.get(b"q", b"r") == plain.get(b"q", b"r")
        assert use_of(machine) == use_of(plain)
    markers, jobs = response.responses
    assert pairs(markers) == [(READY + each, READY + each) for each in taken]
    assert pairs(jobs) == [(JOB + each, JOB + each) for each in taken]
    assert markers.response_range.more == (len(ready) > count)


def test_a_worker_joins_and_reads_in_the_write_that_takes_its_first_jobs(machine):
    add_jobs(machine, 3)
    before = machine.applier.store.revision
    rest = [put_op(WORKER, b"host", lease=7), range_op(READY, b"q#/ready0")]
    response = take(machine, [*MOVING, *rest], leases=[7], count=2)
    assert response.header.revision == before + 1
    assert response.responses[2].HasField("response_put")
    assert pairs(response.responses[3]) == [(READY + b"002", b"")]
    assert machine.applier.store.lease_of == {WORKER: 7}


def test_a_take_whose_comparison_fails_runs_only_its_failure_branch(machine):
    add_jobs(machine, 2)
    stored = machine.get(b"q", b"r")
    failure = [range_op(JOB + b"000")]
    response = take(machine, compare=[IS_OURS], failure=failure, count=1, finished=[b"001"])
    assert not response.succeeded
    assert [pairs(each) for each in response.responses] == [[(JOB + b"000", b"\0")]]
    assert machine.get(b"q", b"r") == stored


def test_a_take_with_a_missing_lease_changes_nothing(machine):
    add_jobs(machine, 2)
    stored = machine.get(b"q", b"r")
    answer = take(machine, [*MOVING, put_op(WORKER, lease=7)], count=1, finished=[b"001"])
    assert answer == Failure.LEASE_NOT_FOUND.text
    assert machine.get(b"q", b"r") == stored


@pytest.mark.parametrize(("size", "taken"), [(BYTES_MAX * 2, 1), (BYTES_MAX // 3, 2)])
def test_a_take_stops_at_its_limit_in_bytes_but_takes_one_job(machine, size, taken):
    add_jobs(machine, 4, size)
    markers = take(machine, count=4).responses[0].response_range
    assert (len(markers.kvs), markers.more) == (taken, True)
    assert len(machine.get(RUN, b"q#/run0")) == taken


def test_a_full_quota_refuses_a_joining_worker_unless_it_asks_for_spare_room(machine):
    limit(machine, b"q#/", max_keys=6)
    add_jobs(machine, 3)
    joining = [*MOVING, put_op(WORKER, lease=7)]
    assert take(machine, joining, leases=[7], count=1) == Failure.NO_SPACE.text
    assert take(machine, joining, leases=[7], count=1, spare=True).succeeded
    assert take(machine, count=1, finished=[b"000"]).succeeded, "this one frees more than it adds"


def test_at_the_alarm_nospace_a_take_may_finish_jobs_and_needs_spare_room_to_move_one(machine):
    add_jobs(machine, 3)
    machine.apply(Command.ALARM, rpc.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    assert take(machine, count=1) == Failure.NO_SPACE.text
    assert take(machine, count=1, spare=True).succeeded
    assert take(machine, finished=[b"000"]).succeeded
    assert take(machine, POPPING, count=2).succeeded
    assert machine.get(b"q", b"r") == []
