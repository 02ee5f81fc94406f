"""After any commands, a state that is read from disk equals the one that kept running.

Three members get the same log. One keeps running, one is reopened every few commands, and one
lags, and then installs the file of the first. The comparison finds the attributes by itself, so
new state is compared unless `LOCAL` says why members may differ in it.
"""

import shutil
from array import array
from collections import OrderedDict, deque
from contextlib import ExitStack
from functools import cache
from operator import attrgetter
from random import Random

import pytest
from google.protobuf.message import Message

from pykvd.common.etcd.errors import RpcError
from pykvd.common.steps import finish
from pykvd.store.apply.commands import BatchId, decode_commands, encode_batch
from pykvd.store.apply.identified import start_identified
from pykvd.store.membership import MemberChange
from pykvd.store.mvcc.store import Store
from tests.harness.models import new_seeds
from tests.unit.store.apply.drawing import KINDS, Drawer
from tests.unit.store.apply.machine import Machine
from tests.unit.store.apply.states import tables

pytestmark = pytest.mark.slow

SEEDS, COMMANDS = range(4), 400
SECOND = 10**9

#: What no command's effect depends on, by class.
LOCAL = {
    # Tokens end with a restart; the picker has no state; the rest lasts for one command.
    "Applier": {"tokens", "picker", "header", "_keys_before"},
    "AuthCommands": {"_tokens"},
    "QuotaCheck": {"unmetered"},
    "MigrationState": {"_header"},
    "Quotas": {"_header"},
    # Caches, and what only the check of a token reads.
    "AuthStore": {"_grants", "_password_revisions", "_loaded_revision"},
    # Bounds and notes that only spare permission checks.
    "Lease": {"first", "last", "checked_by", "fresh"},
    # The members again, in any order.
    "Membership": {"voters"},
    # Metrics, and what a read during a long write is shown.
    "Lessor": {"granted", "revoked", "ttls"},
    "PrefixQuota": {"exceeded", "earlier"},
}
#: The store has models of its own.
OF_THE_STORE = ("revision", "compact_revision", "index.live", "lease_of")


class Small(Machine):
    """Has low limits, so that a short log drops receipts, counts in parts, and works in steps."""

    def _load(self):
        applier = super()._load()
        applier.receipts.limit, applier.receipts.large_limit = 5, 1000
        applier.quotas.count_keys, applier.store.step = 1, 2
        return applier


def state(machine):
    """All values that the state machine holds, by their shortest path."""
    found, seen, waiting = {}, {}, deque([("", machine.applier)])
    while waiting:
        path, value = waiting.popleft()
        if isinstance(value, int | float | str | bytes | set | array | Message | None):
            found[path] = value
        elif isinstance(value, dict | list | tuple) or id(value) not in seen:
            seen[id(value)] = path
            waiting += [(f"{path}.{name}", x) for name, x in parts(value) if not callable(x)]
        else:
            found[path] = seen[id(value)]
    return found


def parts(value):
    if isinstance(value, OrderedDict):
        return enumerate(value.items())
    if isinstance(value, dict):
        return sorted(value.items())
    if isinstance(value, list | tuple):
        return enumerate(value)
    if isinstance(value, Store):
        return [(name, attrgetter(name)(value)) for name in OF_THE_STORE]
    # By `dir`, because compiled classes have no `__dict__`.
    names = sorted({*dir(value)} - LOCAL.get(type(value).__name__, set()))
    return [(name, getattr(value, name)) for name in names if not name.startswith("__")]


def differences(machine, expected):
    found = state(machine)
    pairs = {path: (expected.get(path, ...), found.get(path, ...)) for path in expected | found}
    return {path: pair for path, pair in pairs.items() if pair[0] != pair[1]}


def apply(machine, content, time_ns):
    """The answer to a command or a change of the members, and whether it was a refusal."""
    applier = machine.applier
    if isinstance(content, MemberChange):
        refusal = applier.change_member(MemberChange.decode(content.encode()))
        return refusal, bool(refusal)
    ((command, request, caller, write),) = decode_commands(
        encode_batch(BatchId(1, 1), time_ns, [content])
    )
    before = applier.store.revision
    try:
        if write is None:
            outcome = applier.start(command, request, caller)
        else:
            outcome = start_identified(applier, applier.start, write, command, request, caller)
        answer = outcome if isinstance(outcome, bytes) else finish(outcome)
    except RpcError as error:
        return str(error), True
    if applier.store.revision != before:
        applier.changed(time_ns, before)
    return answer, False


def install(machine, source):
    """Replace a running member's state, as a snapshot from the leader does."""
    source.commit()
    file = machine.disk.backend.environment.path / "received"
    shutil.copy(source.disk.backend.environment.path / "data.mdb", file)
    machine.disk.run(machine.disk.store.install(file, {}, lambda _: machine.applier.load()))


@cache
def run(seed):
    """Check one random log; returns the kinds of its commands that were not refused."""
    rng, applied, time_ns = Random(seed), set(), 1000 * SECOND
    with ExitStack() as stack:
        running, reopened, lagging = members = Small(), Small(), Small()
        for each in members:
            stack.callback(each.close)
        drawer = Drawer(rng, running.applier)
        for position in range(COMMANDS):
            content, kinds = drawer.draw()
            where = f"seed {seed}, command {position}: {sorted(kinds)}"
            # The proposers' clocks may be wrong.
            time_ns += rng.choice((0, 1, 2, 2, 2, 30, -30)) * SECOND
            answer, refused = apply(running, content, time_ns)
            assert apply(reopened, content, time_ns) == (answer, refused), where
            applied |= set() if refused else kinds
            if rng.random() < 0.7:
                continue
            reopened.commit()
            reopened.reload()
            expected = state(running)
            assert differences(reopened, expected) == {}, where
            if rng.random() < 0.2:
                install(lagging, running)
                assert differences(lagging, expected) == {}, where
        assert tables(reopened) == tables(running), f"seed {seed}"
    return applied


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", SEEDS)
def test_state_reloaded_from_disk_after_random_commands_equals_that_of_a_running_member(seed):
    assert run(seed)


def test_the_random_command_generator_covers_every_kind_of_raft_log_command():
    assert KINDS - set().union(*map(run, SEEDS)) == set()


@pytest.mark.long
@pytest.mark.parametrize("block", range(5))
def test_state_reloaded_from_disk_equals_that_of_a_running_member_for_fresh_seeds(block):
    for seed in new_seeds(block, 20):
        run(seed)
