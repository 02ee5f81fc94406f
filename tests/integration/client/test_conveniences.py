"""Times to live, text and JSON, namespaces, variables, log lines, and locks that are lost."""

import logging

import pytest

from pykvd.client import TLS, Client, LeaseLost, LeaseLostWarning, Unavailable, txn
from tests.harness import PYKVD, running, wait_until


def test_put_with_a_ttl_attaches_a_lease_and_a_refused_put_leaks_no_lease(client, name):
    client.put(name, "v", ttl=30)
    assert client.existing_lease(client.get(name).lease).ttl == 30
    leases = set(client.leases())
    with pytest.raises(ValueError, match=r"^value: "):
        client.put(name, bytes(3 << 20), ttl=30)
    with pytest.raises(ValueError, match=r"^ttl: "):
        client.put(name, "v", ttl=30, lease=1)
    assert set(client.leases()) <= leases


def test_text_and_json_helpers_round_trip_and_refuse_invalid_values(client, name):
    assert (client.get_text(name), client.get_text(name, "")) == (None, "")
    assert client.get_json(name, {}) == {}
    client.put_json(name, {"größe": [1, None]})
    assert client.get_json(name, {}) == {"größe": [1, None]}
    assert client.get_text(name) == '{"größe": [1, null]}'
    client.put(name, b"\xff")
    for read in (client.get_text, client.get_json):
        with pytest.raises(ValueError, match="the value of b'test_text_and_json"):
            read(name)
    with pytest.raises(ValueError, match=r"^value: "):
        client.put_json(name, float("nan"))


def test_a_namespaced_client_sees_and_changes_only_keys_under_its_prefix(client, name):
    for outside in (f"{name}app.", f"{name}app0"):
        client.put(outside, "outside")
    view = client.namespace(name).namespace("app/")
    with view.watch("", prefix=True, prev_kv=True) as watch, view.lease(30) as lease:
        view.put("a", "1", lease=lease)
        client.put(f"{name}leased", "outside", lease=lease.id)
        assert view.put("a", "2", lease=lease, prev_kv=True).previous.key == b"a"
        assert lease.info(keys=True).keys == [b"a"]
        done = view.txn().when(txn.value("a") == "2").then(txn.put("b", "3"), txn.get("a", ""))
        assert [each.key for each in done.commit().responses[1]] == [b"a", b"b"]
        assert [each.key for each in view.scan("", prefix=True, page_size=1)] == [b"a", b"b"]
        assert [watch.get(30).key for _ in range(3)] == [b"a", b"a", b"b"]
        assert client.get_text(f"{name}app/b") == "3"
        with view.lock("lock") as lock:
            assert client.get(f"{name}app/".encode() + lock.key)
            assert not client.lock(f"{name}app/lock").acquire(blocking=False)
        assert [each.key for each in view.delete("", prefix=True, prev_kv=True).previous] == [
            *(b"a", b"b")
        ]
    view.close()
    assert client.count(name, prefix=True) == 2


def test_from_env_reads_endpoints_and_login_from_etcdctl_variables(own_server):
    with Client(own_server.endpoint) as root:
        root.auth.add_user("root", "se:cret")
        root.auth.add_role("root")
        root.auth.grant_role("root", "root")
        root.auth.enable()
    environ = {"ETCDCTL_ENDPOINTS": own_server.url, "ETCDCTL_COMMAND_TIMEOUT": "30s"}
    for login in ({"USER": "root:se:cret"}, {"USER": "root", "PASSWORD": "se:cret"}):
        with Client.from_env(environ | {f"ETCDCTL_{k}": v for k, v in login.items()}) as client:
            assert client.auth.users() == ["root"]
    with Client.from_env(environ, endpoints="other:1") as client:
        assert client.endpoints == ["other:1"]


@pytest.mark.parametrize(
    "variable", ["USER", "CERT", "DIAL_TIMEOUT", "INSECURE_TRANSPORT", "DISCOVERY_SRV"]
)
def test_from_env_names_the_invalid_variable_in_its_error(variable):
    with pytest.raises(ValueError, match=f"^ETCDCTL_{variable}: "):
        Client.from_env({f"ETCDCTL_{variable}": "word"})


@pytest.mark.in_ci("pykvd-*")
def test_the_client_logs_an_endpoint_outage_the_lost_lease_and_the_recovery(
    make, own_server, caplog
):
    caplog.set_level(logging.INFO, "pykvd.client")
    client = make(own_server.endpoint)
    lease = client.lease(2)
    lease.keep_alive()
    own_server.kill()
    wait_until(lambda: "is lost: no server has renewed it" in caplog.text, "the loss")
    own_server.start()
    client.get("k", timeout=30)
    assert caplog.text.count(f"endpoint {own_server.endpoint} has failed: ") == 1
    assert f"endpoint {own_server.endpoint} answers again" in caplog.text


def test_entering_a_taken_lock_or_election_raises_after_its_timeout(client, name):
    with client.election(name, value="first") as first:
        assert first.leader().value == b"first"
        for waiting in (client.lock(name, timeout=0.1), client.election(name, timeout=0.1)):
            with pytest.raises(TimeoutError, match=r"not free within 0\.1 s"), waiting:
                pass
    wait_until(lambda: client.count(f"{name}/", prefix=True) == 0, "all to have resigned")


def test_a_lock_is_lost_at_once_when_its_lease_is_revoked_through_another_lease_object(
    client, name
):
    with pytest.raises(LeaseLost, match="was lost"), client.lock(name) as lock:  # noqa: PT012
        client.existing_lease(lock.lease.id).revoke()
        assert not lock.locked
        assert lock.lease.lost.is_set()


@pytest.mark.parametrize("recipe", ["lock", "election"])
@pytest.mark.parametrize("own_lease", [True, False])
def test_on_lost_raise_reports_a_revoked_lease_that_the_client_had_not_noticed(
    make, server, name, recipe, own_lease
):
    client, other = make(server.endpoint), make(server.endpoint)
    lease = None if own_lease else client.lease(60)
    with getattr(client, recipe)(name, lease=lease, on_lost="raise"):
        pass
    block = getattr(client, recipe)(name, lease=lease, on_lost="raise")
    with pytest.raises(LeaseLost, match="was lost"), block as held:
        other.existing_lease(held.lease.id).revoke()


def test_an_exception_in_a_lock_block_is_not_replaced_by_lease_lost(client, name):
    block = client.lock(name, on_lost="raise")

    def fail(lock):
        lock.lease.revoke()
        raise KeyError

    with pytest.warns(LeaseLostWarning), pytest.raises(KeyError), block as lock:
        fail(lock)


@pytest.mark.in_ci("pykvd-*")
def test_a_tls_and_plain_text_mismatch_raises_with_a_hint_at_the_right_scheme(
    make, server, tmp_path
):
    with pytest.raises(Unavailable, match="if this is a plain-text port, use http://"):
        make(server.endpoint, tls=TLS(verify=False), timeout=1).get("k")
    with running(PYKVD) as secure:
        secure.kill()
        url = f"https://{secure.endpoint}"
        secure.flags = ("--auto-tls", f"--listen-client-urls={url}")
        secure.start()
        with pytest.raises(Unavailable, match="if this is a TLS port, use https://"):
            make(secure.endpoint, timeout=1).get("k")
