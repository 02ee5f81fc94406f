"""The drill: every rescue command, after an accident, beside an application that keeps working.

There is one rule. After success the aim is reached, which is read from the data. Otherwise the
message names the cause, and following its advice reaches the aim.

Every command runs twice in a row; a call runs first with the blocking client and then with the
asyncio client. The operator is root, and the store's files must remain the service user's.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import pytest

import pykvd
import pykvd.backup
from tests.harness.server import memory_directory
from tests.integration.rescue import steps as do
from tests.integration.rescue.application import Application
from tests.integration.rescue.scenes import PATIENCE_S, Directory, Members
from tests.integration.rescue.steps import again, told, typed

ONE = partial(Members, names=["n1"])
THREE = partial(Members, names=["n1", "n2", "n3"])
ONE_WITH_LASTING_ALARMS = partial(ONE, flags=["--auto-disarm=false"])


@dataclass(frozen=True, kw_only=True)
class Row:
    """One bad day. Messages are regular expressions; {names} are the scene's `words`."""

    scene: Callable = ONE
    accident: Sequence[Callable] = ()
    #: Whether the server is stopped for the rescue.
    offline: bool = False
    #: A command line, or a function of a client and the scene.
    rescue: str | Callable
    #: The cause that it names, if it fails, or if it ends with status 0 and the job undone.
    fails: str = ""
    warns: str = ""
    #: What the second run says, if that differs from the first.
    second: str = ""
    advice: Sequence[Callable] = ()
    aim: Callable


def restore_snapshot(_, scene):
    target = pykvd.backup.Target(data_dir=scene.data, replaces=True, **scene.member)
    bump = pykvd.backup.BUMP_REVISION
    return pykvd.backup.restore_snapshot(scene.home / "backup.db", target, bump_revision=bump)


def restore_backup(_, scene):
    target = pykvd.backup.Target(data_dir=scene.data, replaces=True, **scene.member)
    return pykvd.backup.restore(str(scene.archive), target, revision=scene.words["good"])


def disarm(client, scene):
    return client.maintenance.disarm(int(scene.words["n1"], 16))


def add_n4(client, scene):
    return client.cluster.add([scene.words["n4_url"]])


def remove(name):
    return lambda client, scene: client.cluster.remove(int(scene.words[name], 16))


RESTORE = "snapshot restore {home}/backup.db {member}"
REPLACE = f"{RESTORE} --data-dir {{data}} --replace"
RESTORE_BACKUP = "backup restore {archive} --revision {good} {member} --data-dir {data} --replace"
INTO = "backup restore {archive} --into {endpoints} --prefix /shop/item/"
REVERT = "revert /shop/item/ --rev {good}"
ADD_N4 = "member add n4 --peer-urls {n4_url}"

DRILL = {
    # revert
    "revert a deleted and rewritten prefix": Row(
        accident=[do.delete_shop, do.spoil_an_item],
        rescue="revert /shop/ --rev {good}",
        aim=do.items_are_back,
    ),
    "revert, in Python": Row(
        accident=[do.delete_shop, do.spoil_an_item],
        rescue=lambda client, scene: client.revert("/shop/", revision=scene.words["good"]),
        aim=do.items_are_back,
    ),
    "revert in a directory": Row(
        scene=Directory,
        accident=[do.delete_items, do.delete_a_draft],
        rescue=REVERT + " --prune",
        aim=do.items_are_back,
    ),
    "revert after a compaction": Row(
        accident=[do.delete_items, do.wait_for_archive, do.compact],
        rescue=REVERT,
        fails="has been compacted",
        advice=[told("pykvctl backup restore --into", INTO + " --revision {good}")],
        aim=do.items_are_back,
    ),
    "revert in a full store": Row(
        accident=[do.fill_with_history, do.note_a_good_revision, do.delete_items],
        rescue=REVERT,
        fails="database space exceeded",
        advice=[typed("compaction"), typed("defrag"), do.wait_for_the_alarm_to_end, again],
        aim=do.items_are_back,
    ),
    # undo
    "undo a deleted prefix": Row(
        accident=[do.delete_shop],
        rescue="undo /shop/ --prefix",
        aim=do.items_are_back,
    ),
    "undo a deleted prefix, in Python": Row(
        accident=[do.delete_shop],
        rescue=lambda client, _: client.undo("/shop/", prefix=True),
        aim=do.items_are_back,
    ),
    "undo in a directory": Row(
        scene=Directory,
        accident=[do.delete_shop],
        rescue="undo /shop/ --prefix",
        aim=do.items_are_back,
    ),
    "undo a bad value in a full store, in Python": Row(
        accident=[do.write_history, do.spoil_an_item, do.fill_with_keys],
        rescue=lambda client, _: client.undo(do.FIRST),
        fails="database space exceeded",
        advice=[typed("compaction"), typed("defrag"), do.wait_for_the_alarm_to_end, again],
        aim=do.items_are_back,
    ),
    "undo a bad value, which the second run redoes": Row(
        accident=[do.spoil_an_item],
        rescue=f"undo {do.FIRST}",
        second='= "bad"',
        advice=[again],
        aim=do.items_are_back,
    ),
    "undo without --prefix": Row(
        accident=[do.delete_shop],
        rescue="undo /shop/",
        fails="is no key",
        advice=[typed("undo /shop/ --prefix")],
        aim=do.items_are_back,
    ),
    "undo after two deletions": Row(
        accident=[do.delete_items, do.delete_a_draft],
        rescue="undo /shop/item/ --prefix",
        fails="could be meant.*\n  revision {deletion} at .*: 100 deleted",
        advice=[typed("undo /shop/item/ --prefix --rev {deletion}")],
        aim=do.items_are_back,
    ),
    "undo after a key was written again, in Python": Row(
        accident=[do.delete_items, do.spoil_an_item],
        rescue=lambda client, _: client.undo("/shop/item/", prefix=True),
        warns="have changed since",
        advice=[typed("revert")],
        aim=do.items_are_back,
    ),
    "undo after a compaction": Row(
        accident=[do.delete_items, do.wait_for_archive, do.spoil_an_item, do.compact],
        rescue="undo /shop/item/ --prefix",
        fails="left in the history",
        advice=[told("pykvctl backup restore", INTO + " --revision {good}")],
        aim=do.items_are_back,
    ),
    "undo in a full store, where the way to room drops the history": Row(
        accident=[do.fill_with_history, do.delete_items],
        rescue="undo /shop/item/ --prefix",
        fails="database space exceeded",
        advice=[typed("compaction"), typed("defrag"), do.wait_for_the_alarm_to_end, again],
        aim=do.items_are_back,
    ),
    # import
    "import": Row(
        accident=[do.export_shop, do.delete_shop, do.spoil_an_item],
        rescue="import {home}/shop.yaml",
        aim=do.items_are_back,
    ),
    "import into a full store": Row(
        accident=[do.export_shop, do.delete_items, do.fill_with_history],
        rescue="import {home}/shop.yaml",
        fails="database space exceeded",
        advice=[*do.DROP_HISTORY, again],
        aim=do.items_are_back,
    ),
    # snapshot save
    "save over the service's file": Row(
        accident=[do.leave_an_old_file],
        rescue="snapshot save {home}/backup.db",
        aim=do.file_has_the_items_and_its_owner,
    ),
    "save a directory": Row(
        scene=Directory, rescue="snapshot save {home}/backup.db", aim=do.file_has_the_items
    ),
    "save, in Python": Row(
        accident=[do.leave_an_old_file],
        rescue=lambda client, _: client.maintenance.save_snapshot("~/backup.db"),
        aim=do.file_has_the_items_and_its_owner,
    ),
    "save with the call that only downloads": Row(
        rescue=lambda client, scene: client.maintenance.snapshot(f"{scene.home}/backup.db"),
        warns="save_snapshot",
        advice=[told("save_snapshot(", do.save_snapshot_in_python)],
        aim=do.file_has_the_items,
    ),
    # snapshot restore
    "restore": Row(
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=REPLACE,
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore, in Python": Row(
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=restore_snapshot,
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore to ~": Row(
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=f"{RESTORE} --data-dir=~/n1/data --replace",
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore to a mistyped directory": Row(
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=f"{RESTORE} --data-dir {{data}}x --replace",
        warns="replaced nothing: {data}x held no member",
        second="set the old data aside",
        advice=[told("restore again into the directory that it uses", REPLACE)],
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore without --replace": Row(
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=f"{RESTORE} --data-dir {{data}}",
        fails="not empty",
        advice=[told("--replace", REPLACE)],
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore without raising the revision": Row(
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=f"{RESTORE} --data-dir {{data}} --replace --bump-revision 0",
        warns="fencing tokens may repeat",
        second="set the old data aside",
        advice=[told("--bump-revision 1000000000", REPLACE)],
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore over a running member": Row(
        accident=[do.save_snapshot, do.delete_items],
        rescue=REPLACE,
        fails="in use by another process",
        advice=[told("stop its server", do.stop), again],
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore a directory as root": Row(
        scene=Directory,
        accident=[do.save_snapshot, do.delete_items],
        offline=True,
        rescue=REPLACE,
        aim=do.items_are_back_at_a_new_revision,
    ),
    # backup restore
    "restore a backup": Row(
        accident=[do.delete_items, do.wait_for_archive],
        offline=True,
        rescue=RESTORE_BACKUP,
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore a backup, in Python": Row(
        accident=[do.delete_items, do.wait_for_archive],
        offline=True,
        rescue=restore_backup,
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore a backup over a running member": Row(
        accident=[do.delete_items, do.wait_for_archive],
        rescue=RESTORE_BACKUP,
        fails="in use by another process",
        advice=[told("stop its server", do.stop), again],
        aim=do.items_are_back_at_a_new_revision,
    ),
    "restore a backup --into a directory": Row(
        scene=Directory,
        accident=[do.delete_shop, do.spoil_an_item, do.wait_for_archive],
        rescue="backup restore {archive} --into {endpoints} --prefix /shop/ --revision {good}",
        aim=do.items_are_back,
    ),
    "restore --into, from a moment after the accident": Row(
        accident=[do.delete_items, do.wait_for_archive],
        rescue=INTO + " --latest",
        warns="the archive has no such keys",
        advice=[told("--revision", INTO + " --revision {good}")],
        aim=do.items_are_back,
    ),
    # compaction
    "compact": Row(
        accident=[do.write_history],
        rescue="compaction {newest}",
        second="has been compacted\nhint: .*already",
        aim=do.history_is_gone,
    ),
    "compact, in Python": Row(
        accident=[do.write_history],
        rescue=lambda client, scene: client.compact(scene.words["newest"]),
        second="has been compacted",
        aim=do.history_is_gone,
    ),
    "compact a directory by time": Row(
        scene=Directory,
        accident=[do.write_history, do.wait_for_expiries],
        rescue="compaction --keep 1ms",
        aim=do.history_is_gone,
    ),
    "compact at a future revision": Row(
        accident=[do.write_history],
        rescue="compaction 99999999",
        fails="future revision",
        advice=[do.compact_the_newest],
        aim=do.history_is_gone,
    ),
    # defrag
    "defrag a directory that is open": Row(
        scene=Directory,
        accident=[do.write_history, do.compact],
        rescue="defrag",
        aim=do.files_are_small,
    ),
    "defrag, in Python": Row(
        scene=ONE_WITH_LASTING_ALARMS,
        accident=[do.fill_with_history, do.compact],
        rescue=lambda client, _: client.maintenance.defragment(),
        advice=[do.disarm],
        aim=do.takes_writes,
    ),
    "defrag without a compaction": Row(
        accident=[do.fill_with_history],
        rescue="defrag --cluster",
        warns="n1 is still full",
        advice=do.DROP_HISTORY,
        aim=do.takes_writes,
    ),
    "defrag a store that live keys fill, in Python": Row(
        accident=[do.fill_with_keys, do.compact],
        rescue=lambda client, _: client.maintenance.defragment(),
        warns="n1 is still full",
        advice=[
            do.ask_the_doctor,
            told("pykvctl del --prefix", "del --prefix /log/"),
            do.ask_the_doctor_again,
            *do.DROP_HISTORY[1:],
        ],
        aim=do.takes_writes,
    ),
    "defrag one member of three": Row(
        scene=partial(THREE, flags=["--auto-disarm=false"]),
        accident=[do.fill_with_history, do.compact],
        rescue="defrag",
        warns="n2 and n3 are still full",
        advice=[typed("defrag --cluster"), do.disarm],
        aim=do.takes_writes,
    ),
    "defrag --data-dir": Row(
        accident=[do.write_history, do.compact],
        offline=True,
        rescue="defrag --data-dir {data}",
        aim=do.files_are_small,
    ),
    "defrag --data-dir of a directory": Row(
        scene=Directory,
        accident=[do.write_history, do.compact],
        offline=True,
        rescue="defrag --data-dir {data}",
        aim=do.files_are_small,
    ),
    "defrag --data-dir of a running member": Row(
        accident=[do.write_history, do.compact],
        rescue="defrag --data-dir {data}",
        fails="in use by another process",
        advice=[told("stop the server", do.stop), again],
        aim=do.files_are_small,
    ),
    # alarm disarm
    "disarm": Row(
        scene=ONE_WITH_LASTING_ALARMS,
        accident=[do.fill_with_history, do.make_room],
        rescue="alarm disarm",
        aim=do.takes_writes,
    ),
    "disarm a store that is still full": Row(
        accident=[do.fill_with_history],
        rescue="alarm disarm",
        warns="n1 is still full",
        advice=do.DROP_HISTORY,
        aim=do.takes_writes,
    ),
    "disarm before a defrag, in Python": Row(
        scene=ONE_WITH_LASTING_ALARMS,
        accident=[do.fill_with_history, do.compact],
        rescue=disarm,
        warns="n1 is still full",
        advice=[typed("defrag --cluster"), again],
        aim=do.takes_writes,
    ),
    "disarm another member's alarm, in Python": Row(
        scene=ONE_WITH_LASTING_ALARMS,
        accident=[do.fill_with_history, do.make_room],
        rescue=lambda client, _: client.maintenance.disarm(0),
        warns="no such alarm",
        advice=[told("`alarms()`", do.disarm_what_is_listed)],
        aim=do.takes_writes,
    ),
    # member add
    "add a member": Row(
        scene=THREE,
        accident=[do.prepare_n4, do.settle],
        rescue=ADD_N4,
        second="already exists\nhint: .* was added and has not started",
        advice=[do.start_n4],
        aim=do.members_are("n1", "n2", "n3", "n4"),
    ),
    "add a second member, which stops all writes until it runs": Row(
        accident=[do.prepare_n4],
        rescue=ADD_N4,
        warns="no writes until n4 runs",
        second="not enough started members\nhint: .* has not started",
        advice=[do.start_n4],
        aim=do.members_are("n1", "n4"),
    ),
    "add a member that was added before": Row(
        scene=THREE,
        accident=[do.prepare_n4, do.settle, do.add_n4],
        rescue=ADD_N4,
        fails="was added and has not started",
        advice=[typed("member remove {n4}"), again, do.start_n4],
        aim=do.members_are("n1", "n2", "n3", "n4"),
    ),
    "add a member again, with the right URL": Row(
        scene=THREE,
        accident=[do.prepare_n4, do.settle, do.add_a_wrong_url],
        rescue=ADD_N4,
        warns="{wrong} .* was added earlier and has not started",
        second="not enough started members",
        advice=[typed("member remove {wrong}"), do.start_n4_without_the_wrong_url],
        aim=do.members_are("n1", "n2", "n3", "n4"),
    ),
    "add a member under a name that is taken": Row(
        accident=[do.prepare_n4],
        rescue="member add n1 --learner --peer-urls {n4_url}",
        warns="member {n1} has the name n1",
        second="already exists",
        advice=[
            typed("member remove"),
            told("another name", ADD_N4 + " --learner"),
            do.start_n4,
        ],
        aim=do.members_are("n1", "n4"),
    ),
    "add a member before the lost one is removed, in Python": Row(
        scene=THREE,
        accident=[do.prepare_n4, do.settle, do.lose_n3],
        rescue=add_n4,
        fails="n3 is down",
        advice=[typed("member remove {n3}"), again, do.start_n4],
        aim=do.members_are("n1", "n2", "n4"),
    ),
    "add a member while another hangs": Row(
        scene=THREE,
        accident=[do.prepare_n4, do.settle, do.hang_n3],
        rescue=ADD_N4,
        fails="unhealthy cluster\nhint: n3 is down",
        advice=[typed("member remove {n3}"), again, do.start_n4],
        aim=do.members_are("n1", "n2", "n4"),
    ),
    # member remove
    "remove a lost member": Row(
        scene=THREE,
        accident=[do.lose_n3],
        rescue="member remove {n3}",
        second="member not found\nhint: .*removed already",
        aim=do.members_are("n1", "n2"),
    ),
    "remove a member that never started, in Python": Row(
        accident=[do.add_a_wrong_learner],
        rescue=remove("wrong"),
        second="member not found\nhint: .*removed already",
        aim=do.members_are("n1"),
    ),
    "remove a member that never started, by name": Row(
        accident=[do.add_a_wrong_learner, do.use_a_terminal],
        rescue="member remove n4",
        fails="no name until it starts",
        advice=[told("{wrong}", "member remove {wrong}")],
        aim=do.members_are("n1"),
    ),
    "remove a member while another is down": Row(
        scene=THREE,
        accident=[do.settle, do.lose_n3],
        rescue="member remove {n2}",
        fails="unhealthy cluster\nhint: n3 is down",
        advice=[told("start it", do.start_n3), again],
        aim=do.members_are("n1", "n3"),
    ),
    "remove a member while another hangs": Row(
        scene=THREE,
        accident=[do.settle, do.hang_n3],
        rescue="member remove {n2}",
        fails="unhealthy cluster\nhint: n3 is down",
        advice=[told("start it", do.start_n3), again],
        aim=do.members_are("n1", "n3"),
    ),
    "remove a member just after another has restarted": Row(
        scene=THREE,
        accident=[do.lose_n3, do.restart_n3],
        rescue="member remove {n2}",
        second="member not found\nhint: .*removed already",
        aim=do.members_are("n1", "n3"),
    ),
    "remove a member without a majority": Row(
        scene=THREE,
        accident=[do.lose_the_majority],
        rescue="member remove {n3} --command-timeout 500ms",
        fails="no leader: 1 of 3 members",
        advice=[told("force-new-cluster", do.force_a_new_cluster)],
        aim=do.members_are("n1"),
    ),
}


@pytest.fixture
def scene(row, monkeypatch):
    """The row's store with the items, and the application at work on it."""
    with memory_directory() as home:
        monkeypatch.setenv("HOME", str(home))
        monkeypatch.chdir(home)
        scene = row.scene(home)
        with (
            scene.running(),
            pykvd.Client(scene.endpoints, timeout=PATIENCE_S) as scene.client,
            Application(scene.endpoints) as scene.application,
        ):
            scene.client.put_many(do.ITEMS)
            scene.application.completes_a_round()
            scene.words["good"] = do.revision(scene)
            yield scene


@pytest.mark.parametrize("row", DRILL.values(), ids=DRILL)
def test_undo_restore_defrag_and_other_repair_commands_succeed_or_print_advice_that_works(
    row, scene
):
    for event in row.accident:
        event(scene)
    assert not row.aim(scene)
    if row.offline:
        scene.stop()

    scene.repeat = partial(scene.run, row.rescue)
    first = scene.run(row.rescue)
    second = scene.run(row.rescue, client=pykvd.AsyncClient)
    check(row, scene, first)
    if row.second:
        assert says(scene, second, row.second), second.text
    else:
        check(row, scene, second)

    message = first.text
    for step in row.advice:
        message = step(scene, message) or message

    assert scene.files_of_others() == []
    scene.start()
    assert row.aim(scene), first.text
    scene.application.check_unharmed()
    assert scene.freed_a_job or not scene.application.did_tomorrows_job


def check(row, scene, said):
    assert said.succeeded == (not row.fails), said.text
    cause = f"Warning: .*{row.warns}" if row.warns else row.fails
    assert says(scene, said, cause), said.text


def says(scene, said, pattern):
    return re.search(pattern.format_map(scene.words), said.text)
