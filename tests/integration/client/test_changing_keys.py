"""In a rolling change of `--auth-token`, each token is valid on only some of the members."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from pykvd.client import AuthFailed, Client
from tests.harness import wait_until
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.cluster.cluster import clustered

LOGIN = {"user": "root", "password": "secret"}
#: Logging in at each refusal would take dozens.
FEW_LOGINS = 8
WAYS = ["direct", *Intermediary]

#: With auth, etcd's grpc-proxy renews no lease at all: see `test_intermediaries.py`.
renewing = pytest.mark.parametrize(
    "endpoints", [way for way in WAYS if way is not Intermediary.ETCD_PROXY], indirect=True
)


def jwt_flag(folder, name):
    key = folder / name
    key.write_text(name * 16)
    return f"--auth-token=jwt,priv-key={key},sign-method=HS256,ttl=1h"


@pytest.fixture(scope="module", params=["new_key", "from_simple"])
def members(request, tmp_path_factory):
    """Three members with auth on. The first has been restarted with the new setting."""
    folder = tmp_path_factory.mktemp("keys")
    old = jwt_flag(folder, "old") if request.param == "new_key" else "--auth-token=simple"
    with clustered() as cluster:
        for member in cluster:
            setting = jwt_flag(folder, "new") if member.name == "n1" else old
            member.flags = ("--bcrypt-cost=4", setting)
        cluster.start()
        with Client(cluster["n2"].endpoint, timeout=60) as admin:
            admin.auth.add_user("root", "secret")
            admin.auth.grant_role("root", "root")
            admin.auth.enable()
        for member in cluster:
            with Client(member.endpoint, **LOGIN, timeout=60) as root:
                root.put("auth is on here", "")
        yield [member.endpoint for member in cluster]


@pytest.fixture(params=WAYS)
def endpoints(request, members):
    with ExitStack() as stack:
        if request.param == "direct":
            yield ",".join(members)
        else:
            yield stack.enter_context(in_front_of(members, request.param)).endpoint


@pytest.fixture
def logins(caplog):
    """Counts the logins of this process."""
    caplog.set_level("INFO", logger="pykvd.client")
    return lambda: caplog.text.count("logged in as")


@pytest.mark.in_ci("*-direct", "new_key-sync-nginx")
def test_calls_need_few_logins_while_members_have_different_token_keys(
    make, endpoints, name, logins
):
    client = make(endpoints, **LOGIN, timeout=30)

    def work(worker):
        for _ in range(25):
            client.put(f"{name}{worker}", "")
        return client.get(f"{name}{worker}").version

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(work, range(4))) == [25] * 4
    assert 1 <= logins() <= FEW_LOGINS


@renewing
@pytest.mark.in_ci("*-direct", "new_key-sync-nginx")
def test_streams_need_few_logins_while_members_have_different_token_keys(
    make, endpoints, name, logins
):
    client = make(endpoints, **LOGIN, timeout=30)
    lease = client.lease(600)
    for _ in range(10):
        with client.watch(name) as watch:
            assert client.put(name, "").revision == watch.get(timeout=30).revision
        assert lease.refresh() == 600
    assert 1 <= logins() <= FEW_LOGINS


@pytest.mark.in_ci("new_key-sync-grpc_proxy")
@pytest.mark.parametrize("endpoints", ["direct", Intermediary.GRPC_PROXY], indirect=True)
def test_concurrent_watches_need_few_logins_while_members_have_different_token_keys(
    make, endpoints, name, logins
):
    """The grpc-proxy chooses a member for each watch, but the stream has one token for all."""
    client = make(endpoints, **LOGIN, timeout=30)
    with ExitStack() as stack:
        watches = {
            key: stack.enter_context(client.watch(key))
            for key in (f"{name}{number}" for number in range(10))
        }
        for key, watch in watches.items():
            assert client.put(key, "").revision == watch.get(timeout=30).revision
    assert 1 <= logins() <= FEW_LOGINS


@renewing
@pytest.mark.in_ci("new_key-sync-direct")
def test_lease_renewals_need_few_logins_while_members_have_different_token_keys(
    make, endpoints, logins
):
    client = make(endpoints, **LOGIN, timeout=30)
    with client.lease(5) as kept:
        forgotten = client.lease(7)
        wait_until(lambda: forgotten.info().ttl < 0, "an expiry", pause=0.2)
        assert kept.alive
        assert kept.info().ttl >= 0
    assert 1 <= logins() <= FEW_LOGINS


def test_status_calls_need_few_logins_while_members_have_different_auth_token_keys(
    make, members, logins
):
    client = make(members, **LOGIN, timeout=30)
    found = {client.maintenance.status(each).member_id for each in members * 20}
    assert len(found) == 3
    assert 1 <= logins() <= FEW_LOGINS


def test_a_wrong_password_fails_after_one_login_while_members_have_different_token_keys(
    make, members, caplog
):
    with pytest.raises(AuthFailed) as refused:
        make(members, user="root", password="wrong", timeout=600).get("key")
    assert not refused.value.timed_out
    assert caplog.text.count("cannot log in") == 1


@pytest.mark.in_ci("new_key-*")
@pytest.mark.parametrize("words", ["endpoint status", "endpoint health"])
def test_pykvctl_reaches_every_member_while_members_have_different_token_keys(members, words):
    flags = ["--user=root:secret", "--command-timeout=30s", "--dial-timeout=30s"]
    command = [sys.executable, "-m", "pykvctl", f"--endpoints={','.join(members)}", *flags]
    done = subprocess.run([*command, *words.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(member in done.stdout + done.stderr for member in members)
