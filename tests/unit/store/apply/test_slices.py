"""A command has one result however it is sliced, and readers never see a part of it."""

from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from tests.harness.models import model_settings
from tests.unit.store.apply.histories import KEYS, LEASES, entries
from tests.unit.store.apply.machine import Machine
from tests.unit.store.apply.states import begin, state, undisturbed

ALL = {"key": b"\0", "range_end": b"\0"}
READS = (
    rpc.RangeRequest(**ALL),
    rpc.RangeRequest(**ALL, keys_only=True),
    rpc.RangeRequest(**ALL, count_only=True),
    rpc.RangeRequest(**ALL, limit=1, sort_order="DESCEND"),
    rpc.RangeRequest(**ALL, sort_target="VERSION"),
)
LEASED = [
    (Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=max(LEASES), TTL=60)),
    *((Command.PUT, rpc.PutRequest(key=key, value=b"v", lease=max(LEASES))) for key in KEYS),
]
ENDINGS = (
    (Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=max(LEASES))),
    (Command.DELETE_RANGE, rpc.DeleteRangeRequest(**ALL, prev_kv=True)),
)


def visible(machine):
    store = machine.disk.store
    results = [store.small_range(request) or store.range(request) for request in READS]
    ranges = [(b"".join(each.kvs), each.more, each.count) for each in results]
    keys = [(store.get(key), store.history(key, 1 << 40, 10)) for key in KEYS]
    return store.revision, ranges, keys, set(machine.applier.lessor.leases)


def apply_in_steps(machine, entry):
    before = visible(machine)
    try:
        outcome = machine.applier.start(*entry)
        while not isinstance(outcome, bytes):
            assert visible(machine) == before
            next(outcome)
    except StopIteration as end:
        return end.value
    except RpcError as error:
        return str(error).encode()
    return outcome


@model_settings(max_examples=40)
@given(st.lists(entries, max_size=8), st.sampled_from(ENDINGS), st.sampled_from((1, 2, 5)))
def test_applying_log_entries_in_small_steps_gives_the_same_state_and_hides_partial_writes(
    middle, ending, step
):
    log = [*LEASED, *middle, ending]
    machine = Machine()
    try:
        machine.disk.store.step = step
        begin(machine)
        answers = [apply_in_steps(machine, entry) for entry in log]
        assert (answers, state(machine)) == undisturbed(log)
    finally:
        machine.close()
