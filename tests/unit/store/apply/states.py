"""The state that a log leads to, in forms that two members can compare."""

from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.membership import Action, Member, MemberChange
from pykvd.store.mvcc.integrity.table_checksum import CHECKSUMS_KEY
from pykvd.store.mvcc.tables import META_TABLE
from tests.unit.store.apply.histories import Entry
from tests.unit.store.apply.machine import Machine


def state(machine: Machine) -> dict[str, object]:
    """Everything that is replicated, as it is in memory and in the file."""
    machine.sweep()
    machine.commit()
    store, applier = machine.disk.store, machine.applier
    return {
        "revision": store.revision,
        "compacted": store.compact_revision,
        "live": store.index.live,
        "past": store.index.past,
        "lease of": store.lease_of,
        "leases": {
            lease.id: (lease.ttl, lease.remaining, lease.keys)
            for lease in applier.lessor.leases.values()
        },
        "alarms": applier.alarms,
        "auth": (applier.auth.enabled, applier.auth.revision),
        "users": applier.auth.users,
        "roles": applier.auth.roles,
        "members": applier.membership.members,
        "file": machine.disk.run(
            machine.disk.backend.read(lambda environment: list(environment.everything()))
        ),
    }


def begin(machine: Machine) -> None:
    machine.applier.change_member(MemberChange(Action.ADD, Member(1, "", ("http://a:2380",)), 1, 1))
    machine.commit()


def undisturbed(log: list[Entry]) -> tuple[list[bytes], dict[str, object]]:
    """The answers and the state of a member that nothing happens to."""
    machine = Machine()
    try:
        begin(machine)
        return [machine.apply(*entry) for entry in log], state(machine)
    finally:
        machine.close()


ROOT_EXISTS: list[Entry] = [
    (Command.USER_ADD, rpc.AuthUserAddRequest(name="root", hashedPassword="aGFzaA==")),
    (Command.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user="root", role="root")),
    (Command.ROLE_ADD, rpc.AuthRoleAddRequest(name="r")),
]


def tables(machine):
    machine.sweep()
    machine.commit()
    rows = machine.disk.run(machine.disk.backend.read(lambda each: list(each.everything())))
    # That row also says with which commit the records' checksums began.
    return [row for row in rows if row[:2] != (META_TABLE, CHECKSUMS_KEY)]
