"""Draws every kind of command, fitted to a member's state so that most of them take effect."""

from random import Random
from typing import NamedTuple

from pykvd.common.levels import HIGHEST, Level
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event
from pykvd.pb.migration_pb2 import Changes, FillRequest
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.commands import ENVELOPED, REQUEST_TYPES, Command, sign
from pykvd.store.auth.identity import ITSELF, UNMETERED, Identity
from pykvd.store.membership import Action, Member, MemberChange
from tests.unit.store.apply.machine import delete_op, put_op, range_op

LEASES = (7, -8, 9, 10, 11)
#: One is a lock's key, which names its lease.
KEYS = (b"a", b"q/1", b"q/2", b"q/3", b"c/1", b"n", b"lock/7")
PREFIXES = (b"", b"q/", b"q/1", b"c/")
#: The last is longer than a key of a table can be.
NAMES = ("root", "u", "u" * 600)
HASHES = ("aGFzaA==", "b3RoZXI=")
CLAIM = {
    "compare": [{"key": b"c/", "target": rpc.Compare.CREATE, "create_revision": 0}],
    "success": [range_op(b"q/"), put_op(b"c/")],
}
#: Their markers are below `c/`, and their jobs below `q/`.
TAKES = (
    [delete_op(b"c/"), range_op(b"q/"), put_op(b"r/", b"")],
    [delete_op(b"c/"), delete_op(b"q/")],
)
WRITES = (Command.PUT, Command.DELETE_RANGE, Command.TXN, Command.LEASE_GRANT, Command.LEASE_REVOKE)
OFTEN = (*WRITES, Command.PUT, Command.LEASE_CHECKPOINT)
#: The other commands of auth are refused until these have run.
BUILDING_AUTH = (Command.USER_ADD, Command.USER_GRANT_ROLE, Command.AUTH_ENABLE)
BUILDING_AUTH += (Command.AUTHENTICATE, Command.ROLE_ADD, Command.ROLE_GRANT_PERMISSION)
#: An envelope's fields that only identify its write.
IDENTIFYING = {"epoch", "since", "writer", "sequence", "request"}

#: All that a log can hold, by name. It grows with the source.
KINDS = {
    *(each.name for each in Command),
    *(f"FILL {name}" for name in FillRequest.Action.DESCRIPTOR.values_by_name),
    *(f"FILL {field.name}" for field in Changes.DESCRIPTOR.fields),
    *(f"envelope {name}" for name in {*WriteRequest.DESCRIPTOR.fields_by_name} - IDENTIFYING),
    *(f"member {each.name}" for each in Action),
}


class Drawn(NamedTuple):
    """A command as `encode_batch` takes it, or a change of the members, and its `KINDS`."""

    content: tuple[int, bytes] | MemberChange
    kinds: set[str]


class Drawer:
    """Has a method for each command, which returns the fields of a request."""

    def __init__(self, rng: Random, applier):
        self.rng, self.applier = rng, applier
        self.one = lambda *choices: rng.choice(choices)
        self.kinds = set()
        self.sent = []
        self.rest = b""

    def draw(self) -> Drawn:
        if self.rng.random() < 0.08:
            return self.member_change()
        self.kinds = set()
        command = self.command()
        request = REQUEST_TYPES[command](**getattr(self, command.name.lower())())
        kind, payload = int(command), request.SerializeToString()
        if command in WRITES and self.applier.cluster.epoch and self.rng.random() < 0.7:
            kind, payload = self.enveloped(command, request)
        else:
            self.kinds.add(command.name)
        return Drawn(sign(kind, payload, self.caller()), self.kinds)

    def command(self):
        """Any one, but a migration goes on for a while, and an alarm does not last."""
        applier, chance = self.applier, self.rng.random()
        if applier.alarms and chance < 0.4:
            return Command.ALARM
        if applier.migration.active and chance < 0.7:
            return Command.FILL
        command = self.one(*Command, *OFTEN * 4, *BUILDING_AUTH * 2, Command.FILL)
        is_early = command > Command.LEVEL and applier.cluster.level < Level.V0_3
        is_due = applier.cluster.level < Level.V0_6 and chance > 0.95
        return Command.LEVEL if is_early or is_due else command

    def caller(self):
        auth = self.applier.auth
        users = [Identity(name, auth.revision) for name in NAMES]
        return self.one(*users, *[ITSELF] * 8, UNMETERED) if auth.enabled else None

    def lease(self):
        return self.one(*sorted(self.applier.lessor.leases) * 3, *LEASES)

    def member_change(self):
        number, action = self.rng.randrange(1, 9), self.one(*Action, Action.ADD)
        if action is not Action.ADD:
            number = self.one(number, *sorted(self.applier.membership.members) * 3)
        urls = (f"http://n{self.rng.randrange(20)}",)
        member = Member(number, "", urls, is_learner=self.one(True, True, False))
        return Drawn(MemberChange(action, member, 1, 1, self.one(1, 2)), {f"member {action.name}"})

    def enveloped(self, command, request):
        if self.sent and self.rng.random() < 0.15:
            command, write = self.one(*self.sent[-8:])
            write.doubted = True
        else:
            write = WriteRequest(
                epoch=self.applier.cluster.epoch,
                since=self.applier.receipts.count,
                writer=bytes([self.rng.randrange(8)]) * 16,
                sequence=len(self.sent),
                doubted=self.one(True, False),
            )
            if command is Command.PUT and self.rng.random() < 0.2:
                write.increment, request = True, rpc.PutRequest(key=b"n", value=b"1")
            if command is Command.TXN and self.rng.random() < 0.4:
                write.pick, request = self.one(1, 2), rpc.TxnRequest(**CLAIM)
                write.max_bytes = self.one(0, 1, 100)
                if self.one(True, False):
                    finished = self.one(*KEYS)
                    request.compare.add(key=finished, result=rpc.Compare.GREATER, version=0)
                    request.success.append(delete_op(finished))
                    write.deletions = 1
            elif command is Command.TXN and self.rng.random() < 0.5:
                request = rpc.TxnRequest(success=self.one(*TAKES))
                write.take.count = self.one(1, 3)
                write.take.finished.append(self.one(b"1", b"2"))
            write.refuse_holders = bool(write.pick)  # members clear it, and applying ignores it
            write.spare_room = command is Command.TXN and self.one(True, False)
            free = [each for each in LEASES if each not in self.applier.lessor.leases]
            if command is Command.PUT and free and not (request.ignore_lease or write.increment):
                request.lease = write.leases.add(ID=self.one(*free), TTL=60).ID
            write.request = request.SerializeToString()
            self.sent.append((command, write))
        self.kinds |= {f"envelope {field.name}" for field, _ in write.ListFields()} & KINDS
        return command | ENVELOPED, write.SerializeToString()

    # Keys and leases

    def put(self):
        value = self.one({"ignore_value": True}, *({"value": b"1" * n} for n in (1, 9, 300, 300)))
        lease = self.one({"ignore_lease": True}, {"lease": self.lease()}, {}, {})
        return {"key": self.one(*KEYS), "prev_kv": self.one(True, False)} | value | lease

    def delete_range(self):
        return self.one({"key": self.one(*KEYS)}, {"key": self.one(*KEYS), "range_end": b"q0"})

    def txn(self):
        first, second, third = self.rng.sample(KEYS, 3)
        ops = [put_op(first, lease=self.one(0, self.lease())), put_op(second), delete_op(third)]
        return {"success": [*ops, range_op(b"a", b"z")][self.rng.randrange(3) :]}

    def compact(self):
        return {"revision": self.applier.store.revision - self.rng.randrange(3)}

    def lease_grant(self):
        return {"ID": self.one(*LEASES), "TTL": self.one(0, 60)}

    def lease_revoke(self):
        return {"ID": self.lease()}

    def lease_checkpoint(self):
        some = {self.lease(), self.lease()}
        return {"checkpoints": [{"ID": each, "remaining_TTL": self.one(0, 1, 2)} for each in some]}

    # The cluster

    def alarm(self):
        if alarms := sorted(self.applier.alarms):
            member, kind = self.one(*alarms)
            action = self.one(rpc.AlarmRequest.GET, *[rpc.AlarmRequest.DEACTIVATE] * 4)
            return {"action": action, "memberID": member, "alarm": kind}
        kind = self.one(rpc.NOSPACE, rpc.CORRUPT)
        return {"action": rpc.AlarmRequest.ACTIVATE, "memberID": self.one(0, 1), "alarm": kind}

    def publish(self):
        if number := self.one(0, *sorted(self.applier.membership.members)):
            return {"ID": number, "name": self.one("m", "n"), "clientURLs": ["http://c"]}
        return {"name": self.rng.randbytes(16).hex(), "isLearner": self.one(True, False)}

    def downgrade(self):
        action = self.one(rpc.DowngradeRequest.ENABLE, rpc.DowngradeRequest.CANCEL)
        return {"action": action, "version": "3.5"}

    def level(self):
        level = min(self.applier.cluster.level + self.one(1, 1, 2), HIGHEST)
        if self.rng.random() < 0.2:
            return {"level": self.applier.cluster.level, "mark": 1}
        disputed = [self.lease(), self.lease()] if level > Level.V0_6 else []
        return {"level": level, "identity": "ab" * 16, "disputed_leases": disputed}

    def quota_set(self):
        limits = self.one({"max_bytes": 200}, {"max_bytes": 900}, {"max_keys": 3})
        return {"prefix": self.one(*PREFIXES), "warn": self.one(True, False, False)} | limits

    def quota_delete(self):
        return {"prefix": self.one(*self.applier.quotas.by_prefix, b"none")}

    def quota_count(self):
        return {}

    def fill(self):
        fields = {"session": 1, "revision": self.applier.store.revision}
        action = self.one("BEGIN", "FINISH", *["REPEAT"] * 4)
        if not self.applier.migration.active:
            action = "BEGIN"
        self.kinds.add(f"FILL {action}")
        rest, self.rest = self.rest, b""
        if action != "REPEAT":
            return fields | {"action": action}
        if rest:
            return fields | {"action": action, "offset": 3, "data": rest}
        changes = self.changes()
        data = changes.SerializeToString()
        if self.rng.random() < 0.3:
            self.rest = data[3:]
            return fields | {"action": action, "data": data[:3], "more": True}
        self.kinds |= {f"FILL {field.name}" for field, _ in changes.ListFields()}
        return fields | {"action": action, "data": data}

    def changes(self):
        store, lease = self.applier.store, self.lease()
        changes = Changes(grants=[{"ID": lease, "TTL": self.one(30, 60)}], revokes=[self.lease()])
        for revision, key in enumerate(self.rng.sample(KEYS, 2), store.revision + 1):
            kind = self.one(Event.PUT, Event.DELETE) if key in store.index.live else Event.PUT
            kv = {"key": key, "mod_revision": revision, "lease": self.one(0, lease)}
            changes.events.add(type=kind, kv=kv)
        changes.compact_revision = self.one(0, 0, store.revision)
        return changes

    # Auth

    def user(self):
        return self.one(*sorted(self.applier.auth.users) * 2, *NAMES)

    def role(self):
        return self.one(*sorted(self.applier.auth.roles) * 2, *NAMES)

    def authenticate(self):
        return {"name": self.user(), "simple_token": "prefix"}

    auth_enable = auth_disable = quota_count

    def user_add(self):
        options = {"no_password": self.one(True, False, False)}
        return {"name": self.one(*NAMES), "hashedPassword": HASHES[0], "options": options}

    def user_delete(self):
        return {"name": self.one(*NAMES)}

    def user_change_password(self):
        return {"name": self.user(), "hashedPassword": self.one(*HASHES, "!")}

    def user_grant_role(self):
        return {"user": self.user(), "role": self.one("root", self.role())}

    def user_revoke_role(self):
        return {"name": self.user(), "role": self.role()}

    def role_add(self):
        return {"name": self.one(*NAMES)}

    def role_delete(self):
        return {"role": self.one(*NAMES)}

    def role_grant_permission(self):
        keys = {"key": self.one(b"a", b"q/"), "range_end": b"z"}
        return {"name": self.role(), "perm": keys | {"permType": self.one(0, 1, 2)}}

    def role_revoke_permission(self):
        roles = self.applier.auth.roles
        held = [(name, each.key) for name in sorted(roles) for each in roles[name].keyPermission]
        role, key = self.one(*held, ("u", b"a"))
        return {"role": role, "key": key, "range_end": b"z"}
