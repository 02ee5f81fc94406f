"""A server compacts although each of its runs is shorter than the retention."""

import pytest

import pykvd
from pykvd.client.errors import Compacted
from pykvd.cluster.node.clock import ClusterClock


@pytest.mark.parametrize(("mode", "retention"), [("periodic", "1h"), ("revision", "10")])
def test_startup_compacts_revisions_older_than_the_retention_despite_short_runs(
    tmp_path, monkeypatch, mode, retention
):
    config = pykvd.Config(
        data_dir=str(tmp_path), auto_compaction_mode=mode, auto_compaction_retention=retention
    )

    def later_clock(own_ns, elapsed_ns):
        return ClusterClock(lambda: own_ns() + minute * 60 * 10**9, elapsed_ns)

    monkeypatch.setattr("pykvd.cluster.node.node.ClusterClock", later_clock)
    revisions = {}
    # Each pause counts for a tenth of the retention, so ten of them make history expire.
    for minute in range(0, 480, 40):
        with pykvd.serve(config, port=None) as server, server.client() as client:
            revisions[minute] = client.put("minute", str(minute)).revision
    with pykvd.serve(config, port=None) as server, server.client() as client:
        assert client.get("minute", revision=revisions[40]).value == b"40"
        with pytest.raises(Compacted):
            client.get("minute", revision=revisions[0])
