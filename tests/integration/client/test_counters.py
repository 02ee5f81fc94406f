"""`increment` and `ttl`: the same results with one write as with etcd's calls."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.client import Client, NotANumber, NumberOverflow, nested, put, version
from pykvd.client.errors import KeyNotFound
from tests.harness import wait_until
from tests.integration.daemon.processes import pykvctl


def test_concurrent_increments_get_each_number_once(client, name):
    with client.watch(name) as watch, ThreadPoolExecutor(6) as pool:
        numbers = pool.map(lambda _: client.increment(name, timeout=60), range(30))
        assert sorted(numbers) == list(range(1, 31))
        assert [int(watch.get(timeout=30).kv.value) for _ in range(30)] == list(range(1, 31))
    assert client.increment(name, -32) == -2
    assert client.namespace(name[:3], any_prefix=True).increment(name[3:], by=0) == -2


def test_incrementing_a_non_number_or_overflowing_raises_and_changes_nothing(client, name):
    texts = ["", "x", "1.0", " 1", "1\n", "+1", "01", "-0", "1_0", "٣", str(2**63), "9" * 5000]
    cases = [(text, -1, NotANumber) for text in texts]
    cases += [(str(2**63 - 1), 1, NumberOverflow), (str(-(2**63)), -1, NumberOverflow)]
    for text, by, error in cases:
        revision = client.put(name, text).revision
        with pytest.raises(error) as caught:
            client.increment(name, by, ttl=60)
        assert not caught.value.maybe_applied
        assert client.get(name).mod_revision == revision


def test_the_ttl_of_a_counter_counts_from_its_creation(client, name):
    assert client.increment(name, ttl=2) == 1
    wait_until(lambda: client.increment(name, ttl=600) == 1, "the next window", pause=0.1)
    lease = client.get(name).lease
    assert client.increment(name) == 2
    assert client.get(name).lease == lease != 0


def test_ttl_puts_that_fail_or_are_in_an_untaken_txn_branch_leave_no_lease_behind(
    server, client, name
):
    before = set(client.leases())
    inner = client.txn().then(put(name + "b", "", ttl=700)).otherwise(put(name + "x", "", ttl=600))
    txn = client.txn().when(version(name + "a") == 0).otherwise(put(name + "c", "", ttl=600))
    txn.then(put(name + "a", "", ttl=600), nested(inner))
    assert txn.commit()
    assert not txn.commit()
    with Client(server.endpoint) as blocking:
        blocking.stm(lambda stm: stm.put(name + "d", "", ttl=600))
    with pytest.raises(KeyNotFound):
        client.put(name + "y", "", ttl=600, ignore_value=True)
    used = {each.lease for each in client.range(name, prefix=True)}
    assert len(used - {0}) == 4
    wait_until(lambda: set(client.leases()) - before == used, "the other leases' end")
    client.put(name + "a", "")
    assert not client.get(name + "a").lease


@pytest.mark.in_ci("pykvd")
def test_pykvctl_increment_and_put_take_a_ttl_and_refuse_bad_arguments(server, name):
    def run(*words):
        return pykvctl(f"--endpoints={server.endpoint}", *words).stdout

    assert run("increment", name, "--by", "-5", "--ttl=600") == "-5\n"
    assert json.loads(run("increment", name, "-w", "json"))["kvs"][0]["value"] == "LTQ="
    assert run("put", name, "text", "--ttl", "700") == "OK\n"
    lease = json.loads(run("get", name, "-w", "json"))["kvs"][0]["lease"]
    assert "TTL(700s)" in run("lease", "timetolive", f"{lease:x}")
    assert "not a decimal number" in run("increment", name)
    assert "--by sets" in run("increment", name, "5")
    assert "--ttl must" in run("put", name, "v", "--ttl=-1")
    assert "--ttl cannot" in run("put", name, "v", "--ttl=1", "--ignore-lease")
