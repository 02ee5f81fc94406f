"""What the rows of the drill are made of: accidents, aims, and ways to follow advice."""

import os
import re
from contextlib import suppress

import pytest

import pykvd.backup
from pykvd.client import errors
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import free_port, wait_until
from tests.harness.methods import MOVE_LEADER
from tests.integration.rescue.scenes import QUOTA, SERVICE_USER

ITEMS = {f"/shop/item/{number:03}": f"good {number}" for number in range(100)}
FIRST = next(iter(ITEMS))
LARGE = "x" * 100_000


def revision(scene):
    return scene.client.maintenance.status().revision


# Accidents, and what has happened before them


def note_a_good_revision(scene):
    scene.words["good"] = revision(scene)


def export_shop(scene):
    scene.must("export /shop/ {home}/shop.yaml")


def save_snapshot_in_python(scene):
    scene.client.maintenance.save_snapshot(scene.home / "backup.db")


def save_snapshot(scene):
    scene.must("snapshot save {home}/backup.db")


def leave_an_old_file(scene):
    """As a nightly job of the service user does."""
    file = scene.home / "backup.db"
    file.write_bytes(b"older")
    os.chown(file, SERVICE_USER, SERVICE_USER)


def wait_for_archive(scene):
    wanted = revision(scene)

    def is_archived():
        with suppress(pykvd.backup.ArchiveError):
            return any(each.last >= wanted for each in pykvd.backup.list(str(scene.archive)))
        return False

    wait_until(is_archived, "the archive", pause=0.1)


def delete_shop(scene):
    """Afterwards the application releases locks, does jobs, and lets a key expire."""
    scene.words["deletion"] = scene.client.delete("/shop/", prefix=True).revision
    scene.application.sees_an_expiry()


def delete_items(scene):
    scene.words["deletion"] = scene.client.delete("/shop/item/", prefix=True).revision


def delete_a_draft(scene):
    """A later deletion below the prefix, which was meant."""
    scene.client.put_many({"/shop/item/draft/a": "1", "/shop/item/draft/b": "2"})
    scene.client.delete("/shop/item/", prefix=True)


def spoil_an_item(scene):
    scene.client.put(FIRST, "bad")


def write_history(scene):
    for _ in range(QUOTA // 2 // len(LARGE)):
        scene.client.put("/log", LARGE)
    scene.words["newest"] = revision(scene)


def compact(scene):
    scene.words["newest"] = revision(scene)
    scene.client.compact(scene.words["newest"], physical=True)


def fill_with_history(scene):
    _fill(scene, lambda _: "/log")


def fill_with_keys(scene):
    _fill(scene, lambda number: f"/log/{number}")


def _fill(scene, key_of):
    with pytest.raises(errors.NoSpace):  # noqa: PT012 - any of the writes
        for number in range(1000):
            scene.client.put(key_of(number), LARGE)
    maintenance = scene.client.maintenance
    wait_until(maintenance.alarms, "the alarm")
    wait_until(lambda: maintenance.status().db_size > QUOTA - 2 * len(LARGE), "the last commit")


def make_room(scene):
    compact(scene)
    scene.must("defrag")


def settle(scene):
    """Wait until members may be added and removed: enough of them must have caught up."""

    def is_settled():
        with pytest.raises((errors.Unhealthy, errors.PeerURLExists)) as refusal:
            scene.client.cluster.add([scene.n1.peer_url])
        return refusal.type is errors.PeerURLExists

    wait_until(is_settled, "the members to be connected", pause=0.2)


def prepare_n4(scene):
    scene.words["n4_url"] = scene.cluster.newcomer("n4").peer_url


def add_n4(scene):
    scene.words["n4"] = f"{scene.client.cluster.add([scene.words['n4_url']]).id:x}"


def add_a_wrong_url(scene):
    scene.words["wrong"] = f"{scene.client.cluster.add([f'http://127.0.0.1:{free_port()}']).id:x}"


def add_a_wrong_learner(scene):
    added = scene.client.cluster.add([f"http://127.0.0.1:{free_port()}"], learner=True)
    scene.words["wrong"] = f"{added.id:x}"


def restart_n3(scene):
    scene.cluster["n3"].start()


def wait_for_expiries(scene):
    """Times are kept to the second."""
    scene.application.sees_an_expiry()
    scene.application.sees_an_expiry()


def lose_n3(scene):
    scene.cluster["n3"].kill()
    scene.cluster.leader()


def hang_n3(scene):
    """Its connections stay open."""
    if scene.cluster.leader().name == "n3":
        scene.cluster["n3"].call(MOVE_LEADER, rpc.MoveLeaderRequest(targetID=scene.n1.id))
    scene.cluster["n3"].pause()


def lose_the_majority(scene):
    scene.cluster["n2"].kill()
    scene.cluster["n3"].kill()
    wait_until(lambda: not scene.n1.status().leader, "n1 to have no leader")


def use_a_terminal(scene):
    scene.on_terminal = True


# Aims, which are read from the data


def items_are_back(scene):
    found = {
        each.key.decode(): each.value.decode()
        for each in scene.client.scan("/shop/item/", prefix=True)
    }
    return ITEMS.items() <= found.items()


def items_are_back_at_a_new_revision(scene):
    """Fencing tokens do not repeat."""
    return items_are_back(scene) and revision(scene) > pykvd.backup.BUMP_REVISION


def file_has_the_items(scene):
    said = scene.type("snapshot get {home}/backup.db /shop/item/ --prefix")
    return said.text.splitlines() == [line for pair in ITEMS.items() for line in pair]


def file_has_the_items_and_its_owner(scene):
    return file_has_the_items(scene) and (scene.home / "backup.db").stat().st_uid == SERVICE_USER


def history_is_gone(scene):
    try:
        scene.client.get("/log", revision=scene.words["newest"] - 1)
    except errors.Compacted:
        return items_are_back(scene)
    return False


def files_are_small(scene):
    sizes = [file.stat().st_size for each in scene.directories for file in each.rglob("data.mdb")]
    return max(sizes) < QUOTA / 4 and items_are_back(scene)


def takes_writes(scene):
    if not files_are_small(scene) or scene.client.maintenance.alarms():
        return False
    scene.client.put("/log", LARGE)
    return True


def members_are(*names):
    """The aim that these members, and no others, are listed and have the items."""

    def aim(scene):
        listed = scene.client.cluster.members(linearizable=False)
        if sorted(each.name for each in listed) != sorted(names):
            return False
        for each in listed:
            with pykvd.Client(each.client_urls) as client:
                assert client.count("/shop/item/", prefix=True, serializable=True) == len(ITEMS)
        return True

    return aim


# Advice. A step gets the scene and the message, and may return a newer message.


def typed(beginning):
    """Type the command that the message quotes, and that begins so."""

    def step(scene, message):
        wanted = re.escape(beginning.format_map(scene.words))
        found = re.search(f"`pykvctl ({wanted}[^`]*)`", message)
        assert found, f"no `pykvctl {beginning}` in: {message}"
        scene.must(found[1])

    return step


def told(words, action):
    """Do what the message says in these words; `action` is a command line or a function."""

    def step(scene, message):
        assert words.format_map(scene.words) in message
        if isinstance(action, str):
            return scene.must(action)
        action(scene)
        return None

    return step


def ask_the_doctor(scene, message):
    assert "`pykvctl doctor`" in message
    return scene.type("doctor").text


def ask_the_doctor_again(scene, _):
    return scene.type("doctor").text


def again(scene, _):
    """Repeat the rescue, which must now succeed."""
    said = scene.repeat()
    assert said.succeeded, said.text
    return said.text


def start_n4(scene, message):
    """With the settings that `member add` has printed; Python returns none."""
    n4 = scene.cluster["n4"]
    if printed := re.search('ETCD_INITIAL_CLUSTER="(.*)"', message):
        n4.initial_cluster = printed[1]
    else:
        listed = scene.client.cluster.members()
        n4.initial_cluster = ",".join(f"{it.name or 'n4'}={it.peer_urls[0]}" for it in listed)
    n4.start()


def start_n4_without_the_wrong_url(scene, message):
    assert "leave its entry out of ETCD_INITIAL_CLUSTER" in message
    start_n4(scene, re.sub(r'(?<=[",])=http://[\d.:]+', "", message))


def start_n3(scene):
    scene.cluster["n3"].kill()
    scene.cluster["n3"].start()
    settle(scene)


def force_a_new_cluster(scene):
    scene.stop()
    (scene.data / "force-new-cluster").touch()
    scene.start()


def compact_the_newest(scene, message):
    newest = re.search(r"the newest revision is (\d+)", message)[1]
    scene.must(f"compaction {newest}")


def stop(scene):
    scene.stop()


def disarm_what_is_listed(scene):
    for alarm in scene.client.maintenance.alarms():
        scene.client.maintenance.disarm(alarm.member_id)


def disarm(scene, _):
    scene.must("alarm disarm")


def wait_for_the_defragmentation(scene, _):
    def is_done():
        return scene.client.maintenance.status().db_size < QUOTA / 4

    wait_until(is_done, "the member to defragment itself", pause=0.1)


def wait_for_the_alarm_to_end(scene, _):
    wait_until(lambda: not scene.client.maintenance.alarms(), "the alarm to end", pause=0.1)


#: The way out of a store that is full of history.
DROP_HISTORY = (
    ask_the_doctor,
    typed("compaction --physical"),
    wait_for_the_defragmentation,
    wait_for_the_alarm_to_end,
)
