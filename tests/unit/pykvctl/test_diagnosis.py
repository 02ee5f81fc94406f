"""After a timeout, the search for its cause has one short deadline for all its requests."""

from threading import Barrier

from pykvctl.connection import diagnosis
from pykvctl.connection.endpoints import parse_endpoints
from pykvctl.errors import RequestError
from pykvctl.session import DIAGNOSIS_S
from pykvd.common.etcd.methods import MEMBER_LIST
from pykvd.pb import rpc_pb2 as rpc

TIMED_OUT = RequestError("DeadlineExceeded", "context deadline exceeded")
MEMBERS = [rpc.Member(ID=n, name=f"n{n}", clientURLs=[f"n{n}:2379"]) for n in (1, 2)]


class Cluster:
    """A client of n1 on virtual time. Only the `responding` members tell their status."""

    flags = None

    def __init__(self, monkeypatch, responding=(), list_takes=0.5):
        self.endpoints = parse_endpoints(["n1:2379"])
        self.responding = responding
        self.list_takes = list_takes
        self.now = 0.0
        self.deadlines = []
        monkeypatch.setattr(diagnosis, "monotonic", lambda: self.now)
        monkeypatch.setattr(diagnosis, "read_health", lambda *_: {})

    def only(self, endpoint):
        return Member(self, endpoint)


class Member:
    """The client of one member of a `Cluster`."""

    def __init__(self, cluster, endpoint):
        self.cluster = cluster
        self.endpoints = [endpoint]
        self.only = cluster.only

    def ask_once(self, method, _request, timeout_s):
        cluster = self.cluster
        cluster.deadlines.append(cluster.now + timeout_s)
        if method is MEMBER_LIST:
            cluster.now += cluster.list_takes
            return rpc.MemberListResponse(header={"member_id": 1}, members=MEMBERS)
        if self.endpoints[0].text not in cluster.responding:
            raise TIMED_OUT
        return rpc.StatusResponse()


def test_the_members_get_only_the_time_that_their_list_has_left(monkeypatch):
    cluster = Cluster(monkeypatch, responding=["n1:2379"])
    assert diagnosis.find_out(cluster, DIAGNOSIS_S).text == (
        "no leader: 1 of 2 members answers; no answer from n2 (n2:2379): timed out"
    )
    assert len(cluster.deadlines) == 3
    assert max(cluster.deadlines) <= 1


def test_a_member_behind_a_tunnel_is_asked_there_and_not_at_its_advertised_url(monkeypatch):
    cluster = Cluster(monkeypatch, responding=["tunnel:2379"])
    cluster.endpoints = parse_endpoints(["tunnel:2379"])
    found = diagnosis.find_out(cluster, DIAGNOSIS_S)
    assert found.text == "no leader: 1 of 2 members answers; no answer from n2 (n2:2379): timed out"
    assert found.source == "n1"


def test_a_link_that_is_too_slow_for_the_search_does_not_pass_for_a_lost_leader(monkeypatch):
    assert diagnosis.find_out(Cluster(monkeypatch, list_takes=0.8), DIAGNOSIS_S) is None


def test_the_member_list_and_the_health_page_are_awaited_together(monkeypatch):
    both = Barrier(2, timeout=10)

    def frozen(*_):
        both.wait()
        raise TIMED_OUT

    def health(*_):
        both.wait()
        return {"reason": "RAFT NO LEADER"}

    cluster = Cluster(monkeypatch)
    monkeypatch.setattr(Member, "ask_once", frozen)
    monkeypatch.setattr(diagnosis, "read_health", health)
    assert diagnosis.find_out(cluster, DIAGNOSIS_S).text == "no leader"
