"""Directories of `pykvd.open` as the members of a cluster."""

import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

import pykvd
from tests.harness import free_port, wait_until
from tests.harness.releases import REPOSITORY
from tests.integration.daemon.pairs import named_pair
from tests.integration.daemon.processes import log_of, pykvctl, stored, wait_for_reason


def configs(count, scheme="http", **options):
    urls = [f"{scheme}://127.0.0.1:{free_port()}" for _ in range(count)]
    return [pykvd.Config(join=urls, listen_peer_urls=url, **options) for url in urls]


def open_all(stack, hosts, configs):
    with ThreadPoolExecutor() as pool:
        return [stack.enter_context(each) for each in pool.map(pykvd.open, hosts, configs)]


def secured(folder):
    """The options of the manual's secured cluster."""
    assert pykvctl("init", "--dir", folder, "127.0.0.1").returncode == 0
    page = (REPOSITORY / "docs" / "several-hosts.md").read_text()
    page = page.replace("/etc/app", f"{folder}/hosts/127.0.0.1")
    return dict(re.findall(r'^ +(peer_\w+)="?([^",]+)', page, re.MULTILINE))


def test_reconfiguring_a_daemon_to_join_a_cluster_works_if_empty_and_raises_if_it_has_data(path):
    hosts = [path / name for name in "abc"]
    same = "unix:///srv/app.pykvd/daemon/socket"  # as on hosts that use one path
    three = configs(3, "https", advertise_client_urls=same, **secured(path.with_name("tls")))
    with ExitStack() as stack:
        script = stack.enter_context(pykvd.open(hosts[1], timeout=60))
        with pytest.raises(pykvd.OpenError, match="missing"):
            pykvd.open(hosts[1], replace(three[1], peer_key_file=str(path / "missing")))
        assert not script.get("k")
        first, _, third = open_all(stack, hosts, three)
        first.put("k", "v")
        assert script.get("k")

        third.wait_stopped()
        dead = three[2].listen_peer_urls[0].address
        done = pykvctl("--endpoints", hosts[0], "endpoint", "health", "--cluster")
        assert (done.returncode, done.stdout.count("is healthy")) == (1, 2), done.stdout
        assert f"{dead} is unhealthy" in done.stdout
        assert "degraded" in pykvctl("--endpoints", hosts[0], "cluster-health").stdout
        done = pykvctl("--endpoints", hosts[0], "defrag", "--cluster")
        assert (done.stdout.count("Finished"), done.stdout.count("on its host")) == (1, 2)

        with pykvd.open(path / "own", timeout=60) as own:
            own.put("own", "v")
            with pytest.raises(pykvd.OpenError, match=f"another cluster .* move {path}/own away"):
                pykvd.open(path / "own", three[2])
            assert own.get("own")
        assert stored(path / "own") == {}


def test_the_manuals_commands_shrink_a_three_host_cluster_to_one_working_host(path):
    hosts, three = [path / name for name in "abc"], configs(3)
    page = (REPOSITORY / "docs" / "several-hosts.md").read_text()
    listing, *removals = re.findall(r"(?m)^ +pykvctl --endpoints app.pykvd (member [^#\n]*)", page)
    with ExitStack() as stack:
        dbs = open_all(stack, hosts, three)
        dbs[2].put("k", "three")
        listed = pykvctl("--endpoints", hosts[0], *listing.split()).stdout
        for removal, config in zip(removals, three[:0:-1], strict=True):
            number = re.search(rf"(?m)^(\w+),.* {config.listen_peer_urls[0]},", listed)[1]
            done = pykvctl("--endpoints", hosts[0], *re.sub(r"ID\w*", number, removal).split())
            assert (done.returncode, "Warning" in done.stdout) == (0, False), done.stdout
        wait_until(lambda: all((each / "member/left").exists() for each in hosts[1:]), "their end")
    for each in dbs:
        each.wait_stopped()
    with pykvd.open(hosts[0], three[0], timeout=60) as db:
        assert db.get("k").value == b"three"
        db.put("k", "one")
        assert len(db.cluster.members()) == 1


@pytest.mark.long
@pytest.mark.parametrize("neighbour", ["clone", "stranger"])
def test_a_single_member_store_keeps_serving_and_warns_if_join_reaches_an_unrelated_cluster(
    path, neighbour
):
    own, other = configs(2, initial_cluster_token="app", bootstrap_expect=1)
    with pykvd.open(path / "a", own, timeout=60) as db:
        db.put("k", "v")
    db.wait_stopped()
    if neighbour == "clone":
        shutil.copytree(path / "a", path / "b")
    else:
        other = replace(
            other,
            join=other.join[1:],
            initial_advertise_peer_urls=other.join[1],
            initial_cluster_token="other",
        )
    with pykvd.open(path / "b", other) as second, pykvd.open(path / "a", own) as db:
        wait_until(lambda: log_of(path / "a").count("reaches another cluster") > 1, "warnings", 90)
        second.put("k", "second")
        assert db.get("k").value == b"v"
        assert "a store of its own" not in log_of(path / "a") + log_of(path / "b")


def test_open_with_initial_cluster_joins_an_empty_store_but_refuses_a_store_with_data(path):
    hosts, two = [path / name for name in "ab"], named_pair()
    with ExitStack() as stack:
        script = stack.enter_context(pykvd.open(hosts[0], timeout=60))
        first, second = open_all(stack, hosts, two)
        first.put("k", "v")
        assert script.get("k")
        second.wait_stopped()
        own = stack.enter_context(pykvd.open(path / "own", timeout=60))
        own.put("own", "v")
        with pytest.raises(pykvd.OpenError, match=f"initial_cluster .* move {path}/own away"):
            stack.enter_context(pykvd.open(path / "own", two[1]))
        assert own.get("own")


def test_a_single_member_daemon_can_add_a_peer_listed_in_initial_cluster(path):
    own, other = named_pair()
    with pykvd.open(path, replace(own, initial_cluster=f"a={own.listen_peer_urls[0]}")) as db:
        db.put("k", "v")
    with pykvd.open(path, own, timeout=60) as db:
        db.cluster.add([str(other.listen_peer_urls[0])])
        added = replace(other, initial_cluster_state="existing")
        with pykvd.serve(added, port=None, data_dir=path.with_name("b")) as server:
            assert server.client().get("k")
            db.put("k", "on both")


@pytest.mark.long
def test_daemon_with_standalone_data_and_a_join_config_stops_when_the_other_cluster_starts(path):
    own, other = configs(2)
    with pykvd.open(path) as db:
        db.put("k", "v")
    urls = other.listen_peer_urls
    cluster = pykvd.Config(name="b", listen_peer_urls=urls, initial_advertise_peer_urls=urls)
    with pykvd.open(path, own) as db, pykvd.serve(cluster, port=None, data_dir=path.parent / "b"):
        wait_until(lambda: "a store of its own" in log_of(path), "its end")
        wait_for_reason(lambda: db.get("k", timeout=3), "a store of its own")


@pytest.mark.long
def test_a_cluster_of_daemons_survives_a_config_change_and_a_snapshot_restore(path):
    hosts, three = [path / name for name in "abc"], configs(3, stabilization_time="1s")
    with ExitStack() as stack:
        dbs = open_all(stack, hosts, three)
        dbs[0].put("k", "saved")
        with pytest.raises(pykvd.OpenError, match="would leave the cluster"):
            pykvd.open(hosts[0], pykvd.Config())
        open_all(stack, hosts, [replace(each, max_txn_ops=7) for each in three])
        assert not pykvctl("--endpoints", hosts[0], "snapshot", "save", path / "s.db").returncode
        dbs[1].put("k", "later")
    for each in dbs:
        each.wait_stopped()
    done = pykvctl("snapshot", "restore", path / "s.db", "--data-dir", hosts[0], "--replace")
    assert done.returncode == 0, done.stdout
    for each in hosts[1:]:
        shutil.rmtree(each / "member")
    with ExitStack() as stack:
        assert [db.get_text("k") for db in open_all(stack, hosts, [None] * 3)] == ["saved"] * 3
