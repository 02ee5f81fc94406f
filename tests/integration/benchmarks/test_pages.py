"""The benchmark of single requests makes the changes that its rows name."""

from benchmarks import pages
from benchmarks.servers import fresh_server
from pykvd.pb.rpc_pb2 import RangeRequest, RangeResponse


def test_guarded_updates_change_their_keys(monkeypatch, tmp_path):
    monkeypatch.setattr(pages, "NAMESPACES", 1)

    def versions(*, old):
        request = RangeRequest(key=pages.ALL[0], range_end=pages.ALL[1])
        answer = RangeResponse.FromString(subject.reading(request, old=old)())
        return sum(kv.version for kv in answer.kvs)

    with fresh_server("pykvd", tmp_path) as server:
        server.start()
        subject = pages.Subject(server)
        assert versions(old=False) == versions(old=True) + pages.CHANGED
        for _ in range(3):
            subject.update()
        assert versions(old=False) == versions(old=True) + pages.CHANGED + 3
