"""Twice the operations take at most about twice the steps, whatever a request is made of."""

from collections.abc import Callable

import pytest
from google.protobuf.message import Message

from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.apply.validate import check_txn, puts_of
from pykvd.store.auth.identity import Identity
from tests.harness.steps import assert_linear, count_steps
from tests.unit.store.apply.machine import Machine, decoded, delete_op, put_op, range_op, txn_op

Ops = list[rpc.RequestOp]


def key(number: int) -> bytes:
    return b"%06d" % number


def nested(ops: Ops, width: int) -> Ops:
    """The operations in nested transactions of so many."""
    return [txn_op(ops[start : start + width]) for start in range(0, len(ops), width)]


def chain(ops: Ops) -> Ops:
    """Each operation one level below the one before, forty deep; then again."""
    chains = []
    for start in range(0, len(ops), 40):
        inner: Ops = []
        for op in ops[start : start + 40]:
            inner = [op, txn_op(inner)]
        chains.append(txn_op(inner))
    return chains


SHAPES: dict[str, Callable[[int], Ops]] = {
    "puts": lambda size: [put_op(key(each)) for each in range(size)],
    "deletes": lambda size: [delete_op(key(each)) for each in range(size)],
    "ranges": lambda size: [range_op(key(each)) for each in range(size)],
    "deletes and puts": lambda size: [
        *[delete_op(key(each), key(each) + b"x") for each in range(size)],
        *[put_op(key(each) + b"y") for each in range(size)],
    ],
    "nested deletes, then nested puts": lambda size: [
        *nested([delete_op(key(each)) for each in range(size)], 50),
        *nested([put_op(key(each) + b"x") for each in range(size)], 50),
    ],
    "nested puts and a delete in each": lambda size: nested(
        [(delete_op if each % 50 == 0 else put_op)(key(each)) for each in range(size)], 50
    ),
    "chains of puts": lambda size: chain([put_op(key(each)) for each in range(size)]),
    "chains of deletes": lambda size: chain([delete_op(key(each)) for each in range(size)]),
}
CASES = [
    pytest.param(shape, id=name, marks=pytest.mark.slow if name.startswith("chains") else ())
    for name, shape in SHAPES.items()
]


@pytest.mark.parametrize("shape", CASES)
def test_validating_a_transaction_takes_linear_time(shape: Callable[[int], Ops]) -> None:
    def prepared(size: int) -> Callable[[], object]:
        request = rpc.TxnRequest(success=shape(size))
        return lambda: (check_txn(decoded(request), 100_000), puts_of(decoded(request).success))

    # Merging what siblings touch takes n log n.
    once, twice = (count_steps(prepared(size)) for size in (400, 800))
    assert twice < 2.4 * once


@pytest.mark.parametrize("shape", CASES)
def test_applying_a_transaction_takes_linear_time(
    machine: Machine, shape: Callable[[int], Ops]
) -> None:
    def prepared(size: int) -> Callable[[], object]:
        request = rpc.TxnRequest(success=shape(size))
        return lambda: machine.txn(request)

    assert_linear(prepared, 400)


def apply_all(machine: Machine, command: Command, requests: list[Message]) -> Callable[[], object]:
    def work() -> None:
        for request in requests:
            machine.applier.apply(command, request)

    return work


def test_a_range_deletion_takes_time_linear_in_its_keys(machine: Machine) -> None:
    def prepared(size: int) -> Callable[[], object]:
        # Twice: keys with a past cost more, and the second size must not be alone in having them.
        for each in (*range(size), *range(size)):
            machine.put(key(each), lease=0)
        return lambda: machine.delete(b"0", b"\0")

    assert_linear(prepared, 400)


def test_the_cost_of_a_put_does_not_grow_with_the_keys_of_its_lease(machine: Machine) -> None:
    def prepared(size: int) -> Callable[[], object]:
        machine.grant(size)
        puts = [rpc.PutRequest(key=key(each), lease=size) for each in range(size)]
        return apply_all(machine, Command.PUT, puts)

    assert_linear(prepared, 400)


def test_granting_and_revoking_many_leases_takes_linear_time(machine: Machine) -> None:
    def granted(size: int) -> Callable[[], object]:
        grants = [rpc.LeaseGrantRequest(ID=size * 10 + each, TTL=60) for each in range(size)]
        return apply_all(machine, Command.LEASE_GRANT, grants)

    def revoked(size: int) -> Callable[[], object]:
        granted(size)()
        ends = [rpc.LeaseRevokeRequest(ID=size * 10 + each) for each in range(size)]
        return apply_all(machine, Command.LEASE_REVOKE, ends)

    assert_linear(granted, 500)
    machine.applier.lessor.leases.clear()
    assert_linear(revoked, 700)


def test_revoking_a_lease_takes_time_linear_in_its_keys(machine: Machine) -> None:
    def prepared(size: int) -> Callable[[], object]:
        machine.grant(size)
        for each in (*range(size), *range(size)):
            machine.put(key(each), lease=size)
        return apply_all(machine, Command.LEASE_REVOKE, [rpc.LeaseRevokeRequest(ID=size)])

    assert_linear(prepared, 400)


def test_adding_many_users_and_roles_takes_linear_time(machine: Machine) -> None:
    def users(size: int) -> Callable[[], object]:
        names = [f"user-{size}-{each}" for each in range(size)]
        added: list[Message] = [
            rpc.AuthUserAddRequest(name=name, hashedPassword="eA==") for name in names
        ]
        return apply_all(machine, Command.USER_ADD, added)

    def roles(size: int) -> Callable[[], object]:
        return apply_all(
            machine,
            Command.ROLE_ADD,
            [rpc.AuthRoleAddRequest(name=f"role-{size}-{each}") for each in range(size)],
        )

    assert_linear(users, 200)
    assert_linear(roles, 200)


def test_checking_the_permissions_of_a_transaction_takes_linear_time(machine: Machine) -> None:
    """As many operations as the role has permissions: each is one search."""
    auth = machine.applier.auth
    permissions = machine.applier.permissions

    def prepared(size: int) -> Callable[[], object]:
        role = f"role-{size}"
        auth.add_role(role)
        for each in range(size):
            auth.grant_permission(role, auth_pb2.Permission(permType="WRITE", key=key(each) + b"k"))
        auth.add_user(role, "eA==", no_password=False)
        auth.grant_role(role, role)
        request = rpc.TxnRequest(success=[put_op(key(each) + b"k") for each in range(size)])
        caller = Identity(role, auth.revision)
        permissions.check_txn(caller, decoded(request))
        return lambda: permissions.check_txn(caller, decoded(request))

    assert_linear(prepared, 200)
