"""What members and the doctor advise after a disaster is done, and then all members restart."""

import re
import shlex
import subprocess

import pytest

import pykvd
from tests.harness import wait_until
from tests.harness.ports import free_port
from tests.harness.server import ServerError
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.self_joining import forming, wait_voters  # noqa: F401 - a fixture
from tests.integration.doctor.visits import Doctor
from tests.integration.pykvctl.runner import run_cli

NAMES = ["n1", "n2", "n3"]
FORCE = "--force-new-cluster"


def follow(advice):
    commands = re.findall("`((?:mv|rm|touch|pykvctl) .*?)`", advice)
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
def test_doctors_advice_for_a_leftover_force_flag_leads_to_one_cluster(forming):  # noqa: F811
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


def test_force_new_cluster_flag_acts_again_only_after_one_start_without_the_flag():
    with clustered() as cluster:
        one = cluster["n1"]
        plain = one.flags
        for flags, members in (([FORCE], 3), ([FORCE], 3), ([], 3), ([FORCE], 1)):
            one.flags = (*plain, *flags)
            cluster.start()
            assert len(cluster.member_list(one)) == members
            one.stop()


@pytest.mark.long
def test_members_restored_with_the_same_member_id_exit_with_advice_that_reunites_them(
    forming,  # noqa: F811
    backup,
):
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
def test_advice_after_corrupting_all_databases_restores_one_cluster(forming, backup):  # noqa: F811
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


def restore_one_of_three(cluster, backup):
    """Restore n3 alone beside the others; returns the advice of its refusal."""
    grow(cluster)
    put(cluster["n1"], b"key", b"newer")
    third = cluster["n3"]
    third.stop()
    follow(f"`pykvctl snapshot restore {backup} --data-dir={third.data} --replace`")
    with pytest.raises(ServerError, match="was restored alone"):
        third.start()
    return third.log()[-1]["error"].split("only to take all members back")


def test_a_member_restored_alone_rejoins_its_cluster_by_following_the_advice(backup):
    with clustered() as cluster:
        replacing, _ = restore_one_of_three(cluster, backup)
        Doctor(cluster["n1"]).follow({"advice": replacing})
        follow(re.search("`mv .*?`", replacing)[0])
        cluster["n3"].state = "existing"
        cluster.start()
        assert get(cluster["n3"], b"key") == b"newer"


def test_a_member_restored_alone_exits_when_its_former_peers_return(backup):
    with clustered() as cluster:
        grow(cluster)
        *others, third = cluster
        for member in cluster:
            member.kill()
        follow(f"`pykvctl snapshot restore {backup} --data-dir={third.data} --replace`")
        third.start()
        put(third, b"key", b"alone")
        third.stop()
        third.start()
        cluster.start()
        assert third.wait_exit(30) == 1
        refusal = third.log()[-1]["error"]
        assert "was restored alone" in refusal
        for member in others:
            member.kill()
        with pytest.raises(ServerError, match="has an old copy"):
            third.start()
        follow(refusal.split("only to take all members back")[1])
        third.start()
        assert get(third, b"key") == b"alone"


@pytest.mark.long
def test_member_restored_alone_refuses_to_start_after_its_peers_are_wiped_until_overridden(
    forming,  # noqa: F811
    backup,
):
    _, going_back = restore_one_of_three(forming, backup)
    for name in NAMES[:2]:
        forming[name].kill()
        forming[name].wipe()
    with pytest.raises(ServerError, match="has seen a cluster"):
        forming["n3"].start()
    follow(going_back)
    forming["n3"].start()
    assert_one_cluster_after_restarts(forming)


def test_adding_a_voter_to_a_single_member_warns_of_quorum_loss_and_can_be_undone():
    with clustered(["n1"]) as cluster:
        cluster.start()
        one = cluster["n1"]

        def add(*words):
            words = ["member", "add", *words, f"--peer-urls=http://127.0.0.1:{free_port()}"]
            _, errors, status = run_cli(words, {"ETCDCTL_ENDPOINTS": one.endpoint})
            assert status == 0
            return errors.decode()

        assert not add("n2", "--learner")
        warning = add("n3")
        assert "no writes until n3 runs" in warning
        (one.data / re.search(r"empty file (\S+)", warning)[1]).touch()
        one.stop()
        one.start()
        put(one, b"key", b"value")
