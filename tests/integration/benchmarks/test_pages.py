"""The benchmark of single requests makes the changes that its rows name."""

from benchmarks import pages
from benchmarks.servers import lone_server
from pykvd.pb.rpc_pb2 import RangeRequest, RangeResponse
from tests.harness import Client


def test_each_update_of_the_single_request_benchmark_really_writes_a_key(monkeypatch):
    monkeypatch.setattr(pages, "NAMESPACES", 1)

    def versions(*, old):
        request = RangeRequest(key=pages.ALL[0], range_end=pages.ALL[1])
        answer = RangeResponse.FromString(subject.reading(request, old=old)())
        return sum(kv.version for kv in answer.kvs)

    with lone_server("pykvd") as server, Client(server.endpoint) as client:
        subject = pages.Subject(client.channel)
        assert versions(old=False) == versions(old=True) + pages.CHANGED
        for _ in range(3):
            subject.update()
        assert versions(old=False) == versions(old=True) + pages.CHANGED + 3
