"""The same log gives the same state: on every member, and after a crash at any moment.

The store's file is always the exact state at some applied index, so loading it and applying the
entries behind that index must lead to where the member would be without the crash: the same
answers, the same tables, the same bytes.
"""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from tests.harness.models import model_settings
from tests.unit.store.apply.histories import Entry, auth_entries, entries
from tests.unit.store.apply.machine import Machine
from tests.unit.store.apply.states import ROOT_EXISTS, begin, state, undisturbed

pytestmark = pytest.mark.slow

#: What happens to a member before an entry is applied.
QUIET, COMMIT, CRASH, SWEEP_SOME = range(4)


LEASED_KEY: list[Entry] = [
    (Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60)),
    (Command.PUT, rpc.PutRequest(key=b"k", lease=7)),
    (Command.PUT, rpc.PutRequest(key=b"k")),
    (Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7)),
    (Command.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k")),
    (Command.COMPACT, rpc.CompactionRequest(revision=4)),
]


logs = st.one_of(
    st.lists(entries, min_size=6, max_size=30),
    st.lists(auth_entries, min_size=6, max_size=30).map(lambda log: [*ROOT_EXISTS, *log]),
)


@model_settings(max_examples=150)
@given(
    log=logs,
    fate=st.lists(st.sampled_from((QUIET, QUIET, COMMIT, CRASH, SWEEP_SOME)), max_size=30),
)
@example(log=LEASED_KEY, fate=[COMMIT, CRASH, COMMIT, CRASH, CRASH, COMMIT, CRASH])
def test_replay_after_a_crash_at_any_moment_gives_the_same_state_and_responses(
    log: list[Entry], fate: list[int]
) -> None:
    answers, expected = undisturbed(log)
    machine = Machine()
    try:
        begin(machine)
        position = committed = 0
        for event in [*fate, *[QUIET] * len(log)]:
            if event == COMMIT:
                machine.commit()
                committed = position
            elif event == CRASH:
                machine.reload()
                position = committed
            elif event == SWEEP_SOME and machine.disk.store.compact_revision >= 0:
                next(machine.disk.store.sweep(1), None)
            if position < len(log):
                assert machine.apply(*log[position]) == answers[position]
                position += 1
        assert state(machine) == expected
        machine.reload()
        assert state(machine) == expected
    finally:
        machine.close()


@model_settings(max_examples=150)
@given(log=logs, lead=st.integers(0, 20))
def test_becoming_leader_changes_neither_responses_nor_replicated_state(
    log: list[Entry], lead: int
) -> None:
    """Clocks run on the leader alone, and nothing that they touch may reach the file."""
    answers, expected = undisturbed(log)
    machine = Machine()
    try:
        begin(machine)
        for position, entry in enumerate(log):
            machine.now += 0.7
            if position == lead:
                machine.applier.lessor.promote(machine.now, 1.0)
            assert machine.apply(*entry) == answers[position]
            machine.applier.lessor.expired(machine.now, 10)
        assert state(machine) == expected
    finally:
        machine.close()
