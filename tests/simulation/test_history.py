"""The checks of a history can fail: each test alters what a client saw, and sees it noticed."""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING

import pytest

from pykvd.pb.kv_pb2 import KeyValue
from tests.simulation.simulator.history import check_history, is_serializable
from tests.simulation.simulator.lease_check import check_leases
from tests.simulation.simulator.operation import Method, Operation, Outcome
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import run_seed
from tests.simulation.simulator.truth import LeaseEnd

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.simulation.simulator.world import World


@pytest.fixture(scope="module")
def world() -> World:
    """A run without faults, in which much is written."""
    return run_seed(1, Plan(clients=4, think_seconds=0.1, seconds=10.0))


@pytest.fixture
def history(world: World) -> list[Operation]:
    copy = deepcopy(world.history)
    for operation in copy:
        operation.revision = 0
    return copy


def pick(
    history: list[Operation], method: Method, wanted: Callable[[Operation], object]
) -> Operation:
    """The last answered operation of a kind: by then, much has been answered before."""
    return [
        operation
        for operation in history
        if operation.method is method
        and operation.outcome is Outcome.ANSWERED
        and wanted(operation)
    ][-1]


def test_the_linearizability_checker_accepts_a_correct_client_history(
    world: World, history: list[Operation]
) -> None:
    check_history(history, world.checks.truth)


def test_the_checker_rejects_a_stale_linearizable_read(
    world: World, history: list[Operation]
) -> None:
    """It is right for its revision, but another client had been told a newer one."""
    truth = world.checks.truth
    read = pick(history, Method.RANGE, lambda each: not is_serializable(each))
    read.request.ClearField("revision")
    read.response.header.revision = 3
    found = truth.range(read.request.key, read.request.range_end, 3)
    del read.response.kvs[:]
    read.response.kvs.extend(() if read.request.count_only else found)
    read.response.count = len(found)
    with pytest.raises(Violation, match="answered before it began"):
        check_history(history, truth)
    read.request.serializable = True
    for operation in history:
        operation.revision = 0
    check_history(history, truth)


def test_the_linearizability_checker_rejects_a_read_of_a_value_that_nobody_wrote(
    world: World, history: list[Operation]
) -> None:
    read = pick(history, Method.RANGE, lambda each: each.response.kvs)
    read.response.kvs[0].value = b"0"
    with pytest.raises(Violation, match="instead of"):
        check_history(history, world.checks.truth)


def test_the_linearizability_checker_rejects_an_acknowledged_write_that_was_lost(
    world: World, history: list[Operation]
) -> None:
    write = pick(history, Method.PUT, lambda _: True)
    lost = deepcopy(write)
    lost.number = 10_000
    lost.request.value = b"10000"
    with pytest.raises(Violation, match=r"acknowledged at .* but is not there"):
        check_history([*history, lost], world.checks.truth)


def test_the_linearizability_checker_rejects_a_refused_write_that_took_effect(
    world: World, history: list[Operation]
) -> None:
    write = pick(history, Method.PUT, lambda _: True)
    write.outcome = Outcome.REFUSED
    with pytest.raises(Violation, match="was refused"):
        check_history(history, world.checks.truth)


def test_the_linearizability_checker_accepts_an_applied_write_of_unknown_outcome(
    world: World, history: list[Operation]
) -> None:
    for method in (Method.PUT, Method.DELETE_RANGE, Method.TXN):
        pick(history, method, lambda _: True).outcome = Outcome.UNKNOWN
    check_history(history, world.checks.truth)


def test_the_linearizability_checker_rejects_a_write_ordered_before_an_earlier_response(
    world: World, history: list[Operation]
) -> None:
    first = next(
        each for each in history if each.method is Method.PUT and each.outcome is Outcome.ANSWERED
    )
    first.invoked = first.returned = 9.9
    with pytest.raises(Violation, match="older than what was answered before"):
        check_history(history, world.checks.truth)


def test_the_linearizability_checker_rejects_a_deletion_that_no_client_requested(
    world: World, history: list[Operation]
) -> None:
    truth = world.checks.truth

    def deletes_without_lease(operation: Operation) -> bool:
        """The end of a lease would be another cause."""
        if not operation.response.deleted:
            return False
        revision = operation.header_revision
        deleted = [truth.get(change.key, revision - 1) for change in truth.changes[revision]]
        return not any(kv.lease for kv in deleted if kv)

    history.remove(pick(history, Method.DELETE_RANGE, deletes_without_lease))
    with pytest.raises(Violation, match="nobody asked for revision"):
        check_history(history, truth)


def test_the_linearizability_checker_rejects_a_put_response_with_a_wrong_prev_kv(
    world: World, history: list[Operation]
) -> None:
    write = pick(history, Method.PUT, lambda each: each.response.HasField("prev_kv"))
    write.response.prev_kv.CopyFrom(KeyValue(key=b"k0"))
    with pytest.raises(Violation, match="instead of"):
        check_history(history, world.checks.truth)


def test_the_lease_history_checker_rejects_a_lease_that_expires_before_its_ttl(
    world: World, history: list[Operation]
) -> None:
    truth = deepcopy(world.checks.truth)
    grant = pick(history, Method.GRANT, lambda _: True)
    truth.lease_ends[grant.request.ID] = LeaseEnd(grant.returned + 0.1, 1 << 40)
    with pytest.raises(Violation, match="ended at"):
        check_leases(history, truth, world.plan, world.scheduler.now)


def test_the_lease_history_checker_counts_a_retried_grants_ttl_from_its_last_attempt(
    world, history
):
    """The first attempt may hang until its deadline (seed 8164537)."""
    truth, now = deepcopy(world.checks.truth), world.scheduler.now + 100
    grant = pick(history, Method.GRANT, lambda _: True)
    truth.lease_ends.pop(grant.request.ID, None)
    with pytest.raises(Violation, match="never ended"):
        check_leases([grant], truth, world.plan, now)
    grant.sent = now - 1
    check_leases([grant], truth, world.plan, now)
