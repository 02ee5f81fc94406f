"""Reads from memory are linearizable, whatever commands, servers and delays a seed draws.

The store, the table, its keeper and the clients' caches are real. Time, the sockets and the death
of a process are modelled. Each planted fault is an edit of the real source.
"""

import inspect
import os
import sys
from collections import Counter
from contextlib import closing, suppress
from random import Random
from types import SimpleNamespace

import pytest

from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Pause
from pykvd.client.core.view import in_namespace
from pykvd.client.inputs.requests import key_request
from pykvd.client.services import read_cache
from pykvd.client.values import KeyValue
from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server import table_keeper
from pykvd.store import change_table
from pykvd.store.apply.commands import BatchId, Command, decode_commands, encode_batch
from pykvd.store.apply.identified import start_identified
from pykvd.store.membership import MemberChange
from pykvd.store.mvcc.decoding import decode_range
from pykvd.store.mvcc.reads import encode_range
from tests.harness.models import new_seeds
from tests.unit.store.apply.drawing import KEYS, Drawer
from tests.unit.store.apply.machine import Machine

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the change table needs Linux")

MODULES = (read_cache, table_keeper, change_table)
EVENTS = 1500
#: The least time from a server's death to its successor's first write; the real one is longer.
START_S = 0.001
#: How long a suspended server may go unnoticed, as the manual says.
UNNOTICED_S = 1.0


class WrongReadError(AssertionError):
    pass


class Read:
    """A call of `get`, and each value that its key has had since it began."""

    def __init__(self, client, plan, key, prefix):
        self.client, self.plan, self.key, self.prefix = client, plan, key, prefix
        self.step = self.reply = None
        self.allowed = set()


class World:
    def __init__(self, seed, code):
        self.rng, self.code, self.now, self.seen = Random(seed), code, 1.0, Counter()
        self.reads, self.clients, self.stopped_at = [], [], None
        for is_async in (False, True):
            cache, engine = code.ReadCache(), Engine(Pool(["db"]), clock=self.clock)
            cache.is_async = is_async
            self.clients.append(SimpleNamespace(cache=cache, engine=engine, daemon=None))
        self.machine = self.keeper = None
        self.replace_store()
        self.launch(has_table=True)

    def run(self):
        weights = {self.get: 50, self.serve: 30, self.deliver: 30, self.write: 12, self.wait: 5}
        weights |= {self.enable_auth: 0.3, self.suspend: 0.2, self.restart: 0.5, self.join: 0.1}
        weights |= {self.recover: 1.5, self.stop_clock: 0.2}
        try:
            for event in self.rng.choices(list(weights), weights.values(), k=EVENTS):
                event()
                for read in self.reads if event in (self.write, self.restart) else ():
                    read.allowed.add(self.value_of(read.key))
        finally:
            self.machine.close()
        return self.seen

    # The server

    def replace_store(self):
        if self.machine:
            self.machine.close()
        self.machine, self.work = Machine(), None
        self.applier, self.store = self.machine.applier, self.machine.applier.store
        self.store.step = self.rng.choice([1, 1, 3])
        self.drawer = Drawer(self.rng, self.applier)
        self.machine.apply(Command.USER_ADD, rpc.AuthUserAddRequest(name="root"))
        grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
        self.machine.apply(Command.USER_GRANT_ROLE, grant)
        for key in self.rng.choices(KEYS, k=self.rng.randrange(9)):
            self.machine.put(key, self.rng.randbytes(4))

    def launch(self, *, has_table):
        self.daemon = SimpleNamespace(table=has_table and self.code.TableWriter(), lives=True)
        self.start_member()

    def start_member(self):
        self.suspended_at, self.had_company = None, False
        self.local = SimpleNamespace(alone=True, is_leader=True, changed=lambda: None)
        self.applier.auth.listeners.clear()
        self.store.hooks = [each for each in self.store.hooks if each.__name__ != "mark"]
        table = self.daemon.table
        self.keeper = table and self.code.TableKeeper(table, self.local, self.applier)
        if self.keeper:
            self.keeper.start()

    def restart(self):
        """A kill, a hand-over, or a member that rejoins in its process; also as release 0.6."""
        how = self.rng.choice(["kill", "kill", "hand over", "rejoin"])
        if how == "kill":
            self.daemon.lives = False
            self.now += START_S
        elif self.keeper:
            self.keeper.stop()
        if how == "rejoin" or self.rng.random() < 0.3:
            self.replace_store()
        if how == "rejoin":
            self.start_member()
        else:
            self.launch(has_table=self.rng.random() < 0.8)
        self.seen[how] += 1

    def join(self):
        part = self.rng.choice(["alone", "is_leader"])
        for value in (False, True):
            setattr(self.local, part, value)
            self.local.changed()
        self.had_company = True

    def suspend(self):
        self.suspended_at = self.suspended_at or self.now
        self.now += self.rng.choice([0, 0.9, 1.1])

    def recover(self):
        self.suspended_at = self.stopped_at = None
        self.applier.auth.disable()

    def wait(self):
        self.now += self.rng.choice([0.00005, 0.00005, 0.001, 0.001, 0.001, 0.2])

    def enable_auth(self):
        """Also between the steps of a write, which is more than a real member does."""
        with suppress(RpcError):
            self.applier.auth.enable()

    def write(self):
        """Run a step of a command."""
        if not self.suspended_at:
            self.work = self.work or self.command()
            if next(self.work, "ended"):
                self.work = None

    def command(self):
        content = self.drawer.draw().content
        if isinstance(content, MemberChange):
            return
        applier = self.applier
        ((kind, request, caller, write),) = decode_commands(
            encode_batch(BatchId(1, 1), 1, [content])
        )
        with suppress(RpcError):
            if write is None:
                outcome = applier.start(kind, request, caller)
            else:
                outcome = start_identified(applier, applier.start, write, kind, request, caller)
            if not isinstance(outcome, bytes):
                yield from outcome

    def answer(self, request):
        store = self.store
        return encode_range(store, self.applier.present_header(), decode_range(request))

    def value_of(self, key):
        reply = self.answer(rpc.RangeRequest(key=key).SerializeToString())
        return next(map(KeyValue.of, rpc.RangeResponse.FromString(reply).kvs), None)

    def serve(self):
        waiting = [read for read in self.reads if not read.reply]
        if waiting and not self.suspended_at:
            read = self.rng.choice(waiting)
            self.attach(read.client)
            read.reply = self.answer(read.step.request)
            self.seen["served between steps"] += self.store.suspended

    # The clients

    def clock(self):
        self.now += 1e-7
        return self.stopped_at or self.now

    def stop_clock(self):
        """As faketime does. The first look at a clock cannot show that it has stopped."""
        self.stopped_at = self.stopped_at or self.now
        for client in self.clients:
            self.get(client)

    def attach(self, client):
        if (daemon := self.daemon) is not client.daemon:
            client.daemon, table = daemon, None
            if daemon.table:
                table = self.code.ChangeTable(os.dup(daemon.table.descriptor))
                table.has_writer = lambda: daemon.lives
            client.cache.follow(table)

    def get(self, client=None):
        client, key = client or self.rng.choice(self.clients), self.rng.choice(KEYS)
        prefix = key[: self.rng.choice([0, 0, 2])] if len(key) > 2 else b""
        engine = in_namespace(client.engine, prefix) if prefix else client.engine
        inner = key.removeprefix(prefix)
        plan = client.cache.get(engine, key_request(inner, 0, serializable=False), 1e6)
        read = Read(client, plan, key, prefix)
        read.allowed.add(self.value_of(key))
        if answer := client.cache.find(engine, inner, 0, False, None):
            self.check_memory()
            self.check(read, answer[0])
            return
        read.step = next(plan)
        if isinstance(read.step, Pause):
            self.check_memory()
            read.reply = b"none is needed"
        self.reads = [*self.reads[-4:], read]  # the callers of the others give up

    def deliver(self):
        if served := [read for read in self.reads if read.reply]:
            self.reads.remove(read := self.rng.choice(served))
            with pytest.raises(StopIteration) as end:
                read.plan.send(read.reply)
            self.check(read, end.value.value)

    def check_memory(self):
        self.seen["from memory"] += 1
        if self.applier.auth.enabled or self.had_company:
            raise WrongReadError("only the server may answer now")
        if self.suspended_at and self.now > self.suspended_at + UNNOTICED_S + 0.001:
            raise WrongReadError("the server has been suspended for too long")

    def check(self, read, found):
        whole = found and found._replace(key=read.prefix + found.key)
        if whole not in read.allowed:
            raise WrongReadError(f"{read.key} gave {whole}, and was {read.allowed}")


def code_with(old="", new=""):
    """The names of all modules, after an edit of one."""
    sources = [inspect.getsource(each) for each in MODULES]
    assert not old or sum(each.count(old) for each in sources) == 1
    names = {}
    for module, source in zip(MODULES, sources, strict=True):
        own = vars(module)
        if old and old in source:
            exec(source.replace(old, new), own := {"__name__": module.__name__})
        names |= {name: own[name] for name in own if f"class {name}" in source}
    return SimpleNamespace(**names)


def test_cached_reads_stay_linearizable_through_simulated_server_kills_and_restarts():
    seen = sum((World(seed, code_with()).run() for seed in range(6)), Counter())
    assert seen["from memory"] > 300
    assert all(seen[each] for each in ("kill", "hand over", "rejoin", "served between steps"))


@pytest.mark.long
@pytest.mark.parametrize("block", range(3))
def test_cached_reads_are_linearizable_for_many_random_seeds(block):
    for seed in new_seeds(block, 300):
        print("seed", seed)
        World(seed, code_with()).run()


FAULTS = {
    "only the first key is marked": ("for key in keys:", "for key in keys[:1]:"),
    "the revision before is marked": ("% SLOTS] = revision", "% SLOTS] = revision - 1"),
    "a table opens empty": ("fill(self._store.newest)", "fill(0)"),
    "it opens without a paused write": ("self._store.newest", "self._store.revision"),
    "closing leaves the slots": ("self._table.fill(CLOSED)", "pass"),
    "auth is not followed": ("self._auth.listeners.append(self._follow)", "pass"),
    "another member is ignored": ("self._local.alone and ", ""),
    "a lost lead is ignored": (" and self._local.is_leader", ""),
    "a table serves two histories": ("self._table.is_retired = True", "pass"),
    "the short cut ignores the slot": (" or cached.slots[entry[1]] > entry[2]", ""),
    "the plan ignores the slot": ("self.slots[slot] <= revision and self.check", "self.check"),
    "a death is ignored": (" and self._table.has_writer()", ""),
    "a death is noticed late": ("now + ALIVE_S", "now + 0.5"),
    "a suspension is ignored": (" < self._trusted_until and ", " and "),
    "a stopped clock shows a live server": ("cached.read_at < now", "now"),
    "a stopped clock shows a waking server": ("self.read_at < now", "now"),
    "trust counts from the answer": ("now + TRUST_S", "engine.clock() + TRUST_S"),
    "a namespace has the wrong slot": ("slot_of(whole)", "slot_of(key)"),
    "namespaces share answers": ("(namespace.prefix, key) if", "(b'q/', key) if"),
    "an answer is dated on arrival": (
        "response.header.revision, size",
        "self.slots[self._table.slot_of(whole)], size",
    ),
    "an old table gets the new lock": (
        "= _Entries(table, self.limit) if table and self.limit else None",
        "= self._cached or table and _Entries(table, 9999)\n        if table:cached._table = table",
    ),
}
IN_CI = (
    *("the revision before is marked", "auth is not followed", "an answer is dated on arrival"),
    "a stopped clock shows a live server",
)


@pytest.mark.parametrize(
    "fault",
    [pytest.param(each, marks=() if each in IN_CI else pytest.mark.long) for each in FAULTS],
)
def test_the_linearizability_check_detects_each_bug_injected_into_the_read_cache(fault):
    code = code_with(*FAULTS[fault])
    with pytest.raises(WrongReadError):
        [World(seed, code).run() for seed in range(300)]


def test_a_get_at_an_old_revision_bypasses_the_clients_read_cache():
    world = World(0, code_with())
    with closing(world.machine) as machine:
        client = world.clients[0]
        world.attach(client)

        def get(revision):
            request = key_request(b"k", revision, serializable=False)
            plan = client.cache.get(client.engine, request, 1e6)
            step = next(plan)
            with pytest.raises(StopIteration) as end:
                plan.send(None if isinstance(step, Pause) else world.answer(step.request))
            return end.value.value.value

        old = machine.put(b"k", b"old").header.revision
        machine.put(b"k", b"new")
        assert [get(old), get(0), get(old), get(0)] == [b"old", b"new", b"old", b"new"]
        assert client.cache.find(client.engine, b"k", 0, False, None)
        assert not client.cache.find(client.engine, b"k", old, False, None)


def test_a_client_stops_using_its_read_cache_once_a_miss_shows_that_the_daemon_has_stopped():
    world = World(0, code_with())
    with closing(world.machine):
        client = world.clients[0]
        world.attach(client)

        def get(key):
            return client.cache.get(client.engine, key_request(key, 0, serializable=False), 1e6)

        answered = get(b"kept")
        with pytest.raises(StopIteration):
            answered.send(world.answer(next(answered).request))
        assert client.cache.find(client.engine, b"kept", 0, False, None)
        world.stopped_at = world.now + 0.1
        next(get(b"another"))
        assert not client.cache.find(client.engine, b"kept", 0, False, None)
