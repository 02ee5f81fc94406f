"""What members and the doctor advise after a disaster is done, and then all members restart."""

import re
import shlex
import subprocess

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.test_joining import forming, wait_voters  # noqa: F401 - a fixture
from tests.integration.doctor.visits import Doctor
from tests.integration.pykvctl.runner import run_cli

NAMES = ["n1", "n2", "n3"]
FORCE = "--force-new-cluster"


def follow(advice):
    commands = re.findall("`((?:mv|touch|pykvctl) .*?)`", advice)
    assert commands
    for words in map(shlex.split, commands):
        if words[0] == "pykvctl":
            _, errors, status = run_cli(words[1:], {})
            assert status == 0, errors
        else:
            subprocess.run(words, check=True)


def grow(cluster):
    cluster.start()
    wait_voters(cluster, NAMES)


def lose_the_majority(cluster):
    for name in NAMES[1:]:
        cluster[name].kill()
        cluster[name].wipe()


def assert_one_cluster_after_restarts(cluster):
    grow(cluster)
    before = set(cluster.member_list(cluster["n1"]))
    for member in cluster:
        member.stop()
    cluster.start()
    put(cluster["n1"], b"later", b"yes")
    for member in cluster:
        assert set(cluster.member_list(member)) == before
        assert (get(member, b"key"), get(member, b"later")) == (b"value", b"yes")


@pytest.fixture
def backup(tmp_path):
    file = str(tmp_path / "backup.db")
    with pykvd.serve() as server, pykvd.Client(server.endpoint, timeout=60) as client:
        client.put("key", "value")
        Doctor(server).run(f"snapshot save {file}")
    return file


@pytest.mark.long
def test_the_flag_stays_in_the_settings_and_the_doctor_is_followed_later(forming):  # noqa: F811
    survivor = forming["n1"]
    grow(forming)
    put(survivor, b"key", b"value")
    lose_the_majority(forming)
    survivor.stop()
    survivor.flags += (FORCE,)
    survivor.start()
    assert_one_cluster_after_restarts(forming)
    assert f"ignoring {FORCE}" in survivor.messages()

    lose_the_majority(forming)
    advice = Doctor(survivor).finds("leader", "^no leader")["advice"]
    assert FORCE not in advice
    follow(advice.replace("DATA_DIR", str(survivor.data)))
    survivor.stop()
    survivor.start()
    assert_one_cluster_after_restarts(forming)


def test_the_flag_splits_no_new_cluster_and_works_again_after_a_start_without_it():
    with clustered() as cluster:
        one = cluster["n1"]
        plain = one.flags
        for flags, members in (([FORCE], 3), ([FORCE], 3), ([], 3), ([FORCE], 1)):
            one.flags = (*plain, *flags)
            cluster.start()
            assert len(cluster.member_list(one)) == members
            one.stop()


@pytest.mark.long
def test_all_members_were_restored_as_the_same_one(forming, backup):  # noqa: F811
    url = forming["n2"].peer_url
    for member in forming:
        member.expected = 3
        flags = f"--initial-cluster=default={url} --initial-advertise-peer-urls={url}"
        follow(f"`pykvctl snapshot restore {backup} --data-dir={member.data} {flags}`")
    for member in forming:
        member.spawn()

    def stopped():
        return [each for each in forming if "way out" in each.log_text()]

    wait_until(lambda: len(stopped()) == 2, "all but one to stop")
    for member in stopped():
        assert member.wait_exit() == 1
        error = member.log()[-1]["error"]
        assert "already runs at another address" in error
        follow(error)
    assert_one_cluster_after_restarts(forming)


@pytest.mark.long
def test_all_stores_are_lost_with_their_lists_of_members(forming, backup):  # noqa: F811
    grow(forming)
    for member in forming:
        member.kill()
        for file in member.data.rglob("data.mdb"):
            file.write_bytes(b"x" * file.stat().st_size)
    one = forming["n1"]
    one.spawn()
    assert one.wait_exit() == 1
    advice = one.log()[-1]["error"].partition("lost for good")[2]
    everywhere, here = advice.split("on one member only")
    for member in forming:
        follow(everywhere.replace(str(one.data), str(member.data)))
    follow(here.replace("BACKUP", backup))
    assert_one_cluster_after_restarts(forming)
