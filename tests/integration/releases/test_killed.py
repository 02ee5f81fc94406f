"""The clusters that releases left when they were killed (`tests/data/killed`) open whole."""

import json
from pathlib import Path

import pytest

import pykvd.backup
from pykvd.common.levels import HIGHEST, LOWEST
from tests.harness import wait_until
from tests.harness.tarballs import unpack
from tests.integration.releases.killed import FOLDER, WRITERS, portable_cluster
from tests.integration.releases.mixed import connect, level


def recorded(number):
    unpack(FOLDER / f"format_{number}.tar.xz", ".")
    return json.loads(Path("expected.json").read_text())


def keys(pairs):
    return {e.key.decode(): [e.value.decode(), e.mod_revision, e.lease] for e in pairs}


@pytest.mark.parametrize("number", WRITERS)
def test_three_killed_members_of_each_format_start_together_with_all_their_data(number):
    with portable_cluster() as cluster:
        expected = recorded(number)
        cluster.start()
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
        assert cluster.wait_equal() == expected["revision"]
        for member in cluster:
            with connect(member) as client:
                assert keys(client.range("", prefix=True)) == expected["keys"]
                assert client.auth.users() == ["logged", "stored"]
                assert len(client.leases()) == 2
                assert client.get("stored/leased", revision=10).value == b"value"
                assert client.maintenance.alarms() == []

        with connect(cluster["n1"]) as client:
            client.put("after", "the upgrade")
            now = client.range("", prefix=True)
        wait_until(lambda: pykvd.backup.list("archive")[-1].last == now.revision, "the backup")
        assert keys(pykvd.backup.read("archive")[1]) == keys(now)
        stored = {key: each for key, each in expected["keys"].items() if key.startswith("stored")}
        assert keys(pykvd.backup.read("archive", revision=expected["archived"])[1]) == stored


def test_two_of_three_old_members_raise_the_level_and_the_third_follows_later():
    with portable_cluster() as cluster:
        expected = recorded(1)
        *first, late = cluster
        for member in first:
            member.spawn()
        for member in first:
            member.wait_ready()
        wait_until(lambda: all(level(each) == LOWEST for each in first), "the level")
        late.start()
        assert cluster.wait_equal() == expected["revision"]
