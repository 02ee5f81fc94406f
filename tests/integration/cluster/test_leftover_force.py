"""A --force-new-cluster that the last start had too never acts; the file of that name does."""

from pathlib import Path

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import wait_until
from tests.harness.methods import MEMBER_ADD
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.requests import get, put
from tests.integration.doctor.visits import Doctor, texts

FORCE = "--force-new-cluster"


def test_a_leftover_flag_expels_no_member_that_is_down_and_the_log_names_the_file_that_does():
    with clustered(["n1"], (*QUICK, FORCE)) as cluster:
        cluster.start()
        one, two = cluster["n1"], cluster.newcomer("n2")
        one.call(MEMBER_ADD, rpc.MemberAddRequest(peerURLs=[two.peer_url]))
        two.start()
        put(one, b"key", b"value")
        for member in cluster:
            member.kill()

        one.spawn()
        wait_until(lambda: "waiting for members" in one.messages(), "it to miss the other")
        (file,) = (each["file"] for each in one.log() if f"ignoring {FORCE}" in each["msg"])
        two.start()
        one.wait_ready()
        assert len(cluster.member_list(one)) == 2

        for member in cluster:
            member.stop()
        Path(file).touch()
        one.start()
        assert (len(cluster.member_list(one)), get(one, b"key")) == (1, b"value")
        assert "a forced new cluster has expelled n2" in texts(Doctor(one).examine())
