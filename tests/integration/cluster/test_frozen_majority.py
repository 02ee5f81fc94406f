"""Members that were frozen during a forced recovery stop when they wake."""

import pytest

from tests.harness.releases import LAST, released
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.load import Load
from tests.integration.cluster.requests import get, put

OLDER = (("survivor", LAST), ("frozen", LAST))


@pytest.mark.parametrize(
    ("older", "release"),
    [("none", ""), *(pytest.param(*each, marks=pytest.mark.long) for each in OLDER)],
)
def test_members_frozen_under_load_stop_beside_the_forced_survivor_and_keep_their_data(
    older, release
):
    with clustered() as cluster:
        survivor, *frozen = cluster
        if release:
            member = survivor if older == "survivor" else frozen[0]
            member.kind = released(release, cluster.home / "old")
        cluster.start()
        put(survivor, b"owner", b"old")
        with Load(cluster) as load:
            load.wait_progress(50)
            for member in frozen:
                member.pause()
            survivor.kill()
            (survivor.data / "force-new-cluster").touch()
            survivor.start()
            put(survivor, b"owner", b"new")
            for member in frozen:
                member.resume()
            for member in frozen:
                assert member.wait_exit() == 0
                assert "has forced a new cluster" in member.messages()
        assert get(survivor, b"owner") == b"new"

        survivor.stop()
        for member in frozen:
            member.spawn()
        frozen[0].wait_ready()
        assert get(frozen[0], b"owner") == b"old"
