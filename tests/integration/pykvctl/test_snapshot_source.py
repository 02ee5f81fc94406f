"""`snapshot save` with several endpoints takes a healthy member that is not behind."""

import pytest

import pykvd
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture
def cluster():
    with pykvd.serve_cluster(3) as cluster:
        yield cluster


def save(path, *members):
    endpoints = ",".join(getattr(each, "endpoint", each) for each in members)
    out, err, status = run_cli(["--endpoints", endpoints, "snapshot", "save", str(path)], {})
    return out, err.decode(), status


def named(member):
    return f"Taking the snapshot of member {member.id:x} at {member.endpoint}\n"


def saved_value(path):
    return run_cli(["snapshot", "get", str(path), "k", "--print-value-only"], {})[0]


def test_a_member_that_is_behind_is_passed_over_with_and_without_a_quorum(cluster, tmp_path):
    leader = cluster.leader()
    behind, other = (each for each in cluster if each is not leader)
    cluster.partition([leader, other], [behind])
    with leader.client() as client:
        client.put("k", "new")
    _, err, status = save(tmp_path / "a.db", f"127.0.0.1:{free_port()}", behind, other, leader)
    assert (status, saved_value(tmp_path / "a.db")) == (0, b"new\n")
    assert named(other) in err
    assert "may be old" not in err

    leader.kill()
    _, err, status = save(tmp_path / "b.db", behind, other)
    assert (status, saved_value(tmp_path / "b.db")) == (0, b"new\n")
    assert named(other) in err
    assert "the snapshot may be old" in err


def test_a_full_member_is_taken_and_a_corrupt_one_is_not(cluster, tmp_path):
    first, second, _ = cluster
    with cluster.client() as client:
        client.put("k", "v")
        client.maintenance.arm(first.id, "NOSPACE")
        out, err, status = save("-", first, second)
        (tmp_path / "a.db").write_bytes(out)
        assert (status, saved_value(tmp_path / "a.db")) == (0, b"v\n")
        assert named(first) in err

        client.maintenance.arm(first.id, "CORRUPT")
    _, err, status = save(tmp_path / "b.db", first, second)
    assert (status, saved_value(tmp_path / "b.db")) == (0, b"v\n")
    assert named(second) in err
    _, err, status = save(tmp_path / "c.db", first, first)
    assert (status, (tmp_path / "c.db").exists()) == (5, False)
    assert "no voting member with intact data responds" in err


def test_endpoints_of_different_clusters_are_refused(cluster, tmp_path):
    with pykvd.serve() as stranger:
        _, err, status = save(tmp_path / "a.db", cluster[0], stranger)
    assert (status, list(tmp_path.iterdir())) == (5, [])
    assert "the endpoints belong to different clusters" in err


def test_without_any_response_it_fails_as_with_one_endpoint(tmp_path):
    endpoints = f"--endpoints=127.0.0.1:{free_port()},127.0.0.1:{free_port()}"
    words = [endpoints, "--command-timeout=200ms", "snapshot", "save", str(tmp_path / "a.db")]
    _, err, status = run_cli(words, {})
    assert (status, list(tmp_path.iterdir())) == (5, [])
    assert b"Error: context deadline exceeded" in err
