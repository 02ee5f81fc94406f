"""Every gate of a feature level, tried on both of its sides.

A gate is a comparison of a level, or a call such as `require(Level.V0_3)`. A row of the table names
the functions that hold its gates, and says what its probe finds at each level.
"""

import ast
import asyncio
import re
from collections import Counter
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial
from inspect import iscoroutine
from pathlib import Path
from unittest.mock import patch

import pytest

import pykvd
from pykvctl.commands import top
from pykvctl.errors import CommandError
from pykvd.client.queues import taking
from pykvd.cluster.archiver.archiver import NEEDS_LEVEL
from pykvd.cluster.maintenance.table_checksums import TableChecksums, TableComparison
from pykvd.cluster.node import feature_level, publisher
from pykvd.common.etcd.errors import Failure
from pykvd.common.formats import NewerFormatError
from pykvd.common.levels import HIGHEST
from pykvd.offline.revision_bump import usual_amount
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store import membership
from pykvd.store.announcement import Announcement, holds_back, refusal
from pykvd.store.apply.cluster_state import Skip, identity_request
from pykvd.store.apply.commands import Command
from pykvd.store.apply.validate import STORE_REVISION
from pykvd.store.auth.identity import ITSELF, UNMETERED
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import FORMAT_KEY, META_TABLE, MIGRATION_FORMAT, MIGRATION_KEY
from tests.harness import eventually
from tests.harness.levels import release_of
from tests.harness.server import memory_directory
from tests.simulation.simulator.script import Script
from tests.unit.api.v3.envelopes import log_index
from tests.unit.api.v3.secured import OK, Member, verdict
from tests.unit.client.virtual_runs import at_level, running
from tests.unit.pykvctl.provisioning.model import Model
from tests.unit.pykvctl.provisioning.operator import install
from tests.unit.store.apply.envelopes import restart, send
from tests.unit.store.apply.machine import Machine, put_op
from tests.unit.store.apply.picks import picked
from tests.unit.store.apply.quotas import NO_SPACE, grow, limit
from tests.unit.store.apply.takes import MOVING
from tests.unit.store.archive import cluster as archiving

ROOT = Path(__file__).parents[2]
FULL = Failure.NO_SPACE.text
#: The names of the functions, the probe, and its outcomes by level.
TABLE = []


def gate(*functions, outcomes):
    """Add a row. A function is named once for each gate that it holds."""

    def add(probe):
        TABLE.append((functions, probe, outcomes))
        return probe

    return add


def rise(machine, level, **fields):
    machine.apply(Command.LEVEL, LevelRequest(level=level, identity="1" * 32, **fields))


@contextmanager
def machine_at(level):
    with closing(Machine()) as machine:
        rise(machine, level)
        yield machine


@asynccontextmanager
async def member_at(level, directory=None, **options):
    config = pykvd.Config(listen_peer_urls=(), unsafe_no_fsync=True, **options)
    with release_of(level), memory_directory() as home:
        async with pykvd.Server(config, data_dir=directory or home, port=None) as server:
            member = Member(server)
            await eventually(lambda: member.node.local.level == level, "the level")
            yield member


# Requests


async def refusal_of(member, answer):
    """OK, or the text of a refusal up to its details; a refused request must not reach the log."""
    before = await log_index(member)
    text = verdict(await answer())
    assert text == OK or await log_index(member) == before
    return text.removeprefix("pykvd: ").partition(",")[0]


NEEDS_2 = {1: "this request needs feature level 2", 2: OK}


@gate("QuotaService._change", "FeatureLevel.require", outcomes=NEEDS_2)
async def setting_a_quota(level):
    async with member_at(level) as member:
        return await refusal_of(member, lambda: member.start("", "Quotas.Set", max_keys=1))


@gate("MigrationService.fill", outcomes=NEEDS_2)
async def beginning_a_migration(level):
    fields = {"action": "BEGIN", "session": 1, "revision": 1}
    async with member_at(level) as member:
        return await refusal_of(member, lambda: member.start("", "Migration.Fill", **fields))


@gate("KVService._run_txn", "KVService._run_txn", outcomes=NEEDS_2)
async def comparing_the_stores_revision(level):
    fields = {"compare": [{"key": b"k", "target": STORE_REVISION}], "success": [put_op(b"k")]}
    async with member_at(level) as member:
        return await refusal_of(member, lambda: member.start("", "KV.Txn", **fields))


@gate("ClusterState._follow", outcomes={3: "this request needs feature level 4", 4: OK})
async def an_identified_write(level):
    async with member_at(level) as member:
        put = rpc.PutRequest(key=b"k")
        return await refusal_of(member, lambda: member.write("", "Writes.Put", put))


@gate("WritesService._unwrapping", outcomes={4: FULL, 5: OK})
async def the_proposers_spare_room(level):
    async with member_at(level, quota_backend_bytes=1) as member:
        assert verdict(await member.start("", "KV.Put", key=b"k")) == FULL
        await eventually(lambda: member.node.applier.alarms, "the alarm")
        request = rpc.TxnRequest(success=[put_op(b"k")])
        txn = partial(member.write, "", "Writes.Txn", request, spare_room=True)
        return await refusal_of(member, txn)


@gate("WritesService._take", outcomes={6: "this request needs feature level 7", 7: OK})
async def a_take(level):
    async with member_at(level) as member:
        request = rpc.TxnRequest(success=MOVING)
        txn = partial(member.write, "", "Writes.Txn", request, take={"count": 1})
        return await refusal_of(member, txn)


# The state machine


@gate(
    "ClusterState.raise_level",
    "ClusterState.raise_level",
    outcomes={3: 4, 4: 4, 5: 5, HIGHEST: HIGHEST, HIGHEST + 1: "newer"},
)
def the_level_after_a_command_at_level_4(level):
    with machine_at(4) as machine:
        try:
            rise(machine, level)
        except NewerFormatError:
            return "newer"
        return machine.applier.cluster.level


@gate("Applier._raise_level", outcomes={3: False, 4: True, 5: False})
def a_disputed_lease_is_bound(level):
    with machine_at(level) as machine:
        machine.grant(7)
        machine.put(b"k", lease=7)
        rise(machine, HIGHEST, disputed_leases=[7])
        return machine.applier.lessor.leases[7].bound


@gate("Applier.in_large_write", outcomes={1: False, 2: True})
def a_large_write_waits_for_the_other_members(level):
    with machine_at(level) as machine:
        for number in range(5):
            machine.put(b"k%d" % number)
        applier, asked = machine.applier, []
        applier.store.step = applier.large_changes = 1
        applier.hooks.may_show = lambda: asked.append(1) or True
        assert machine.delete(b"k", b"l").deleted == 5
        return bool(asked)


@gate("MigrationState.follow_level", outcomes={1: False, 2: True})
def the_mark_of_a_restored_store_counts(level):
    with machine_at(1) as machine:
        machine.disk.store.backend.set("meta", MIGRATION_KEY, MIGRATION_FORMAT.pack(0, 1))
        restart(machine)
        rise(machine, level)
        return machine.applier.migration.active


@gate("Quotas.has_headroom", outcomes={2: [False] * 3, 3: [True] * 3})
def a_full_prefix_lets_a_key_grow_and_the_server_free_space(level):
    with machine_at(level) as machine:
        machine.put(b"a1")
        limit(machine, b"a", max_keys=1, max_bytes=1)
        passed = [grow(machine, b"a1", 1)]
        for key in (b"a2", b"a3"):
            request = rpc.TxnRequest(success=[put_op(key)])
            assert machine.apply(Command.TXN, request, ITSELF) == NO_SPACE
            passed.append(machine.apply(Command.TXN, request, UNMETERED) != NO_SPACE)
            assert machine.apply(Command.TXN, rpc.TxnRequest(success=[put_op(b"a4")])) == NO_SPACE
            machine.apply(Command.ALARM, rpc.AlarmRequest(action="ACTIVATE", alarm="NOSPACE"))
        return passed


@gate("Quotas._change", outcomes={4: 0, 5: 2})
def the_stored_count_of_keys_beyond_a_quota(level):
    with machine_at(level) as machine:
        limit(machine, b"a", max_keys=1, warn=True)
        for key in (b"a1", b"a2", b"a3"):
            machine.put(key)
        restart(machine)
        return machine.applier.quotas.by_prefix[b"a"].borrowed_keys


@gate("_FirstAttempt.start", outcomes={4: [False, False], 5: [True, True]})
def a_write_that_asks_for_it_passes_a_full_prefix_and_a_full_store(level):
    fills = (
        lambda machine: limit(machine, b"c/", max_keys=1),
        lambda machine: machine.apply(
            Command.ALARM, rpc.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")
        ),
    )
    request, passed = rpc.TxnRequest(success=[put_op(b"c/lock", lease=7)]), []
    for fill in fills:
        with machine_at(level) as machine:
            machine.put(b"c/old")
            fill(machine)
            assert send(machine, request, 1, leases=[7]) == FULL
            passed.append(send(machine, request, 2, leases=[7], spare_room=True) != FULL)
            assert machine.apply(Command.TXN, rpc.TxnRequest(success=[put_op(b"c/x")])) == NO_SPACE
    return passed


@gate("Picker._queue", outcomes={4: [], 5: [b"q/1", b"c/1"]})
def the_pick_beside_a_claim_without_a_lease(level):
    with machine_at(level) as machine:
        machine.put(b"q/1")
        machine.put(b"c/1")
        return picked(machine, WriteRequest.BY_KEY)


@gate("Picker._decides_conflicts", outcomes={5: [b"q/1", b"c/1"], 6: []})
def the_pick_beside_a_delay_outside_the_template(level):
    with machine_at(level) as machine:
        machine.grant(7)
        machine.put(b"q/1")
        machine.put(b"__delays/q/1", lease=7)
        return picked(machine, WriteRequest.BY_KEY)


@gate("Queue.has_member_support", outcomes={6: 0, 7: 1})
def the_takes_of_a_get(level):
    with patch.object(taking, "Take", side_effect=taking.Take) as take:

        @running(at_level(level))
        async def _(client):
            await client.queue("q").put("")
            await client.queue("q").get()

    return take.call_count


@gate("Membership.refusal", outcomes={4: [1, 1, 1], 5: [0, 2, 3]})
def the_learners_added_of_three_by_the_proposers_limit(level):
    """This member's own limit is 1."""

    def added(proposers_limit):
        with machine_at(level) as machine:
            members = machine.applier.membership = membership.Membership(lambda *_: None, 1)
            for number in (1, 2, 3):
                new = membership.Member(number, "", (f"http://m{number}:2380",), is_learner=True)
                change = membership.MemberChange(membership.Action.ADD, new, 1, 1, proposers_limit)
                machine.applier.change_member(change)
            return len(members.members)

    return [added(each) for each in (0, 2, None)]


# Files


@gate("Contents.write", outcomes={2: False, 3: True})
def records_have_checksums(level):
    with machine_at(level) as machine:
        machine.put(b"k")
        restart(machine)
        return machine.disk.backend.environment.contents.checked_from == 0


@gate("Archiver._lacks_level", outcomes={1: (NEEDS_LEVEL, False), 2: ("", True)})
async def the_failure_and_the_objects_of_an_archiver(level):
    store = archiving.MemoryStore()
    with (
        release_of(level),
        memory_directory() as home,
        patch.object(archiving.Member, "archived"),
    ):
        async with archiving.Member(home / "member", store) as member:
            await member.do(rpc.PutRequest(key=b"k"))
            return await member.archiver.finish(), bool(store.objects)


# Between members


@gate("FeatureLevel.check", "FeatureLevel.changed", "FeatureLevel.changed", outcomes={1: 0, 2: 1})
async def the_log_lines_about_a_rise(level):
    with patch.object(feature_level, "_log") as log:
        async with member_at(level):
            return sum("has risen" in call.args[0] for call in log.info.call_args_list)


@gate("Publisher.offer_identity", outcomes={HIGHEST - 1: True, HIGHEST: False})
async def a_restarted_member_offers_an_identity(level):
    with memory_directory() as home:
        for _ in range(2):
            with patch.object(publisher, "random_identity", return_value="1" * 32) as drawn:
                async with member_at(level, home):
                    pass
    return drawn.called


@gate("Applier._recover", outcomes={6: 1, 7: 10**12})
def the_revision_of_a_restored_cluster(level):
    with machine_at(level) as machine:
        machine.apply(Command.PUBLISH, identity_request("2" * 32, skip=Skip(10**12, restored=1)))
        return machine.applier.store.revision


@gate("usual_amount", outcomes={6: 10**9, 7: 1000})
def the_bump_of_a_second_restore(level):
    with memory_directory() as directory, closing(Environment(directory, sync=False)) as store:
        store.write([], [], {(META_TABLE, FORMAT_KEY): b"%d" % level})
        return usual_amount(store, 10**10, 0, alone=True)


@gate("FeatureLevel._propose", "FeatureLevel._propose", outcomes={3: False, 4: True})
def members_compare_their_leases_before_they_rise_from(level):
    def have(wanted):
        return lambda: all(each.node.local.level == wanted for each in script.members)

    with release_of(level), Script(size=3) as script:
        script.until(have(level))
        comparison = script.leader.node.feature_level.comparison
        feature_level.HIGHEST = HIGHEST
        with patch.object(comparison, "start", wraps=comparison.start) as start:
            script.until(have(HIGHEST))
        return start.called


@gate("TableComparison.tables", outcomes={4: None, 5: True})
def the_consistency_checks_report_other_leases(level):
    own = TableChecksums(9, level, 1, -1, *[0] * 9)
    return TableComparison(own, own._replace(lease_ids=1), own).tables().get("leases")


@gate("holds_back", outcomes={2: "its release can apply level 2", 3: ""})
def why_a_release_keeps_the_cluster_below_level_3(level):
    return holds_back(Announcement(highest=level, started=True), 3)


@gate("refusal", outcomes={2: [True, True], 3: [False, False]})
def a_release_is_too_old_for_a_cluster_at_level_3(level):
    pair = Announcement(highest=level), Announcement(level=3, highest=HIGHEST)
    return ["too old" in refusal(*each) for each in (pair, pair[::-1])]


# Commands


@gate("RunningRelease.cells", outcomes={3: "3 of 4", 4: "4"})
def top_shows_that_a_member_could_rise(level):
    return top.RunningRelease("0.6.0", "", level, 4, holds_level=False).cells()[1]


TOO_OLD = "the cluster is at feature level 3, and pykvd ancient knows only 2: no member was changed"


@gate("Rollout.install", outcomes={2: None, 3: (TOO_OLD, [("a", "build")])})
def a_release_of_level_2_is_refused_by_a_cluster_at(level):
    with memory_directory() as home, patch.object(Model, "level", lambda *_: level):
        three = Model(home / "folder")
        try:
            install(three, "ancient")
        except CommandError as error:
            return str(error), three.steps
        return None


@pytest.mark.parametrize(
    ("probe", "level", "expected"),
    [
        pytest.param(probe, level, expected, id=f"{probe.__name__}-{level:d}")
        for _, probe, outcomes in TABLE
        for level, expected in outcomes.items()
    ],
)
def test_each_version_gated_feature_behaves_as_expected_at_each_cluster_feature_level(
    probe, level, expected
):
    found = probe(level)
    assert (asyncio.run(found) if iscoroutine(found) else found) == expected


def test_each_gated_feature_is_tested_just_below_and_at_its_required_feature_level():
    for _, probe, by_level in TABLE:
        assert any(by_level.get(at + 1, found) != found for at, found in by_level.items()), probe


#: What stands for a feature level in a comparison, and in a call.
_CONSTANT = r"Level\.[A-Z]\w*|_?V\d+_\d+|HIGHEST"
_COMPARED = re.compile(rf"\b({_CONSTANT})\b|\.(level|highest|highest_level)\b|highest\b.*\blevel\b")
_REQUIRED = re.compile(rf"[\w.]*require\w*\(({_CONSTANT})\)")


def gates_in(node, scope=()):
    """Yield the name and the node of each gate; inner functions count as the outer one."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Compare):
            is_gate = _COMPARED.search(ast.unparse(child))
        else:
            is_gate = isinstance(child, ast.Call) and _REQUIRED.fullmatch(ast.unparse(child))
        if is_gate:
            yield ".".join(scope), child
        is_named = isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
        is_outer = isinstance(node, ast.Module | ast.ClassDef)
        yield from gates_in(child, (*scope, child.name) if is_named and is_outer else scope)


def test_every_feature_level_check_in_the_source_has_a_row_in_the_test_table():
    texts = [path.read_text() for path in ROOT.glob("pykv*/**/*.py")]
    trees = [ast.parse(text) for text in texts if _COMPARED.search(text)]
    in_source = Counter(name for tree in trees for name, _ in gates_in(tree))
    assert in_source == Counter(name for functions, _, _ in TABLE for name in functions)
