"""A watch that has missed nothing outlasts compaction and the loss of its server."""

from contextlib import suppress

import pytest

import pykvd
from pykvd.client import Client, Compacted
from tests.harness import ETCD, PYKVD, running, wait_until
from tests.harness.releases import released
from tests.integration.cluster.cluster import clustered

OFTEN = ["--experimental-watch-progress-notify-interval=100ms"]


def compact_others(client):
    """Write other keys, and compact all history."""
    for _ in range(3):
        revision = client.put("other", "").revision
    client.compact(revision)
    client.get("other")  # the member has sent what follows from the compaction
    return revision


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_an_idle_watch_survives_a_compaction_and_a_server_restart(make, end):
    with running(PYKVD) as server:
        client = make(server.endpoint)
        quiet, asked = client.watch("k"), client.watch("k", progress=True)
        once, filtered = client.watch("once"), client.watch("other", skip="put")
        first = client.put("once", "").revision
        assert once.get(timeout=10).revision == first
        before, compacted = quiet.revision, compact_others(client)
        getattr(server, end)()
        server.start()
        wait_until(lambda: client.get("other"), "the server")
        with pytest.raises(TimeoutError):
            asked.get(timeout=0.1)
        assert (quiet.revision, once.revision, asked.revision) == (before, first, compacted)
        for watch, write in (
            (quiet, lambda: client.put("k", "")),
            (once, lambda: client.put("once", "")),
            (filtered, lambda: client.delete("other")),
        ):
            assert write().revision == watch.get(timeout=10).revision


def test_an_idle_watch_survives_a_compaction_and_a_failover_to_another_member(make):
    with clustered() as cluster:
        cluster.start()
        leader = cluster.leader()
        follower = next(each for each in cluster if each is not leader)
        client = make([follower.endpoint, leader.endpoint])
        with client.watch("k") as watch, Client(follower.endpoint) as beside:
            compact_others(beside)
            follower.kill()
            assert client.put("k", "").revision == watch.get(timeout=20).revision


@pytest.mark.parametrize("version", ["etcd", "0.6.0"])
def test_an_idle_watch_resumes_at_servers_that_report_progress_only_periodically(version, tmp_path):
    kind = ETCD if version == "etcd" else released(version, tmp_path)
    if not kind.installed():
        pytest.skip(f"{kind.name} is not installed (Debian: etcd-server)")
    with (
        running(kind, OFTEN) as server,
        Client(server.endpoint) as client,
        client.watch("k") as watch,
        client.watch("k", progress=True) as witness,
    ):

        def has_reached(revision):
            with suppress(TimeoutError):
                witness.get(timeout=0.05)
            return witness.revision >= revision

        compacted = compact_others(client)
        wait_until(lambda: has_reached(compacted), "a notification")
        later = client.put("other", "").revision
        wait_until(lambda: has_reached(later), "the next round of notifications")
        server.kill()
        server.start()
        wait_until(lambda: client.get("other"), "the server")
        assert client.put("k", "").revision == watch.get(timeout=20).revision


def test_a_watch_that_missed_a_compacted_event_raises_compacted():
    with pykvd.serve() as server, server.client() as client, client.watch("k") as watch:
        compact_others(client)
        server.restart()
        client.put("k", "")
        client.delete("k")
        compacted = compact_others(client)
        with pytest.raises(Compacted) as caught:
            watch.get(timeout=10)
        assert caught.value.compact_revision == compacted


def test_a_lagging_watch_gets_all_its_events_after_a_compaction_and_a_server_restart():
    value, count = bytes(1 << 19), 16
    with pykvd.serve() as server, Client(server.endpoint) as client, server.client() as writer:
        watch = client.watch("k")
        first = writer.put("other", "").revision
        revisions = [writer.put("k", value).revision for _ in range(count)]
        writer.compact(first)
        server.kill()
        server.start()
        assert [watch.get(timeout=20).revision for _ in range(count)] == revisions


def test_an_election_observer_misses_no_value_across_a_compaction_and_restart():
    """After Compacted an observer would start over, with the newest value only."""
    with pykvd.serve() as server, server.client() as client, server.client() as waiter:
        election = client.election("e")
        observed = waiter.election("e").observe()
        election.campaign("first")
        assert next(observed).value == b"first"
        election.proclaim("second")
        assert next(observed).value == b"second"
        compact_others(client)
        server.restart()
        election.proclaim("third")
        election.proclaim("fourth")
        assert next(observed).value == b"third"
