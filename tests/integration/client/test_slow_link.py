"""Slow is not dead: a connection or an attempt is kept until its replacement has answered."""

import importlib.util
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from urllib.request import urlopen

import pytest

from pykvd.client import AuthFailed, Client, DeadlineExceeded, FutureRevision, Times
from pykvd.client.aio import runner as aio
from pykvd.client.core.watch_multiplexer import OPEN_TIMEOUT
from pykvd.client.runtime.threads import Job
from pykvd.client.services import renewal_attempts
from pykvd.client.sync import runner as sync
from pykvd.client.wire.blocking import BlockingTransport
from tests.harness import PYKVD, running, wait_until
from tests.harness.listener import listening
from tests.harness.slow_link import slow_link
from tests.integration.client.blocked import Making

TTL = 10
TIMEOUT = 60
MEGABYTE = 10**6


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as server:
        yield server


@pytest.fixture
def direct(server):
    with Client(server.endpoint, timeout=TIMEOUT) as direct:
        yield direct


@pytest.fixture
def link(server):
    with slow_link(server.endpoint) as link:
        yield link


@pytest.fixture
def links(server):
    """Three endpoints. They are fast until a test slows them down."""
    with ExitStack() as stack:
        yield [stack.enter_context(slow_link(server.endpoint, round_trip=0)) for _ in range(3)]


def connect(make, links):
    """A client that has a connection to each endpoint."""
    client = make([link.endpoint for link in links], timeout=TIMEOUT)
    wait_until(
        lambda: client.put("greeting", "") and all(link.connections for link in links), "the dials"
    )
    return client


def outlive(direct, ttl):
    """Wait until every lease that is not renewed from now on has ended."""
    forgotten = direct.lease(ttl + 1)
    wait_until(lambda: forgotten.info().ttl < 0, "a lease to expire", TIMEOUT, pause=0.2)


def fill(direct, prefix, megabytes):
    for number in range(megabytes):
        direct.put(f"{prefix}{number}", bytes(MEGABYTE))


@pytest.mark.parametrize(("megabytes_read", "most_connections"), [(0, 2), (3, 3)])
def test_renewed_leases_last_on_a_slow_link_and_their_connections_are_kept(
    server, direct, name, megabytes_read, most_connections
):
    """A read occupies the link for seconds, and the responses to renewals queue behind it."""
    fill(direct, name, megabytes_read)

    def hold(kind):
        with slow_link(server.endpoint) as link, closing(Making(kind)) as make:
            client = make(link.endpoint, timeout=TIMEOUT)
            lease = client.lease(TTL)
            lease.keep_alive()
            forgotten = direct.lease(2 * TTL)
            while forgotten.info().ttl >= 0:
                assert len(client.range(name, prefix=True)) == megabytes_read
            assert lease.alive
            assert lease.id in direct.leases()
            return link.connections

    with ThreadPoolExecutor() as pool:
        assert max(pool.map(hold, ["sync", "async"])) <= most_connections


def test_a_lock_survives_a_stall_while_no_new_connection_is_possible(link, make, direct, name):
    link.round_trip = 0
    client = make(link.endpoint, timeout=TIMEOUT)
    lock = client.lock(name, ttl=6)
    lock.acquire()
    link.accepts = False
    with link.stalled():
        wait_until(lambda: link.connections > 1, "a retry to dial", pause=0.01)
    outlive(direct, 6)
    assert lock.locked
    assert client.count(name, prefix=True) == 1


def test_a_connection_is_used_again_after_a_call_has_timed_out_in_a_stall(link, make, name):
    link.round_trip = 0
    client = make(link.endpoint, timeout=TIMEOUT)
    client.put(name, "value")
    link.accepts = False
    with link.stalled(), pytest.raises(DeadlineExceeded):
        client.get(name, timeout=0.5)
    assert client.get(name, timeout=20).value == b"value"


def test_calls_leave_a_congested_connection_although_late_responses_arrive_on_it(
    links, make, direct, name
):
    """A load balancer gives the first connection one path, and later ones another."""
    congested, healthy, _ = links
    healthy.round_trip = 0
    paths = iter([congested])
    with listening(lambda connection: next(paths, healthy).relay(connection)) as port:
        client = make(f"127.0.0.1:{port}", timeout=TIMEOUT)
        client.put(name, "value")
        congested.round_trip = 1.5
        with pytest.raises(DeadlineExceeded):
            client.get(name, timeout=0.5)
        outlive(direct, 1)  # the late response arrives
        assert client.get(name).value == b"value"
        with congested.stalled():
            assert client.get(name, timeout=10).value == b"value"
        assert healthy.connections == 1
        client.close()


def test_no_call_waits_for_the_dial_after_a_timeout_while_the_old_connection_works(
    link, make, direct, name
):
    """On a slow link that wait would use up the call's time, and cause the next dial."""
    link.round_trip = 0
    client = make(link.endpoint, timeout=TIMEOUT, times=Times(dial=3600))
    client.put(name, "value")
    with link.hung_dials():
        with link.stalled(), pytest.raises(DeadlineExceeded):
            client.get(name, timeout=0.5)
        outlive(direct, 1)  # the late response arrives
        assert client.get(name, timeout=10).value == b"value"


def poll(watch):
    """The next event, or None after a time that is too short for a dial on a slow link."""
    with suppress(TimeoutError):
        return watch.get(timeout=0.3)


def polled(watch):
    """The next event, from a loop of such short waits."""
    return next(filter(None, (poll(watch) for _ in range(60))))


def test_a_watch_resumes_although_each_get_ends_before_a_dial_could(link, make, direct, name):
    link.round_trip = 0
    with make(link.endpoint, timeout=TIMEOUT).watch(name) as watch:
        link.round_trip = 0.4
        link.cut()
        direct.put(name, "value")
        assert polled(watch).value == b"value"
    assert link.connections == 2


def test_a_get_keeps_its_timeout_while_its_watch_waits_for_a_dial(link, make, direct, name):
    link.round_trip = 0
    client = make(link.endpoint, timeout=TIMEOUT, times=Times(dial=3600))
    with client.watch(name) as watch:
        with link.hung_dials():
            link.cut()
            wait_until(lambda: poll(watch) or link.connections > 1, "the dial")
            assert poll(watch) is None
        direct.put(name, "value")
        assert watch.get(timeout=TIMEOUT).value == b"value"


def test_a_watch_resumes_within_a_get_if_no_thread_can_start(link, direct, name, monkeypatch):
    link.round_trip = 0
    monkeypatch.setattr(Job, "start", lambda _: False)
    with Client(link.endpoint, timeout=TIMEOUT) as client, client.watch(name) as watch:
        link.cut()
        direct.put(name, "value")
        assert polled(watch).value == b"value"


def test_a_get_raises_an_unexpected_error_of_its_transport(link, direct, name, monkeypatch):
    def fail(*_):
        raise ValueError("a transport's own error")

    link.round_trip = 0
    with Client(link.endpoint, timeout=TIMEOUT) as client, client.watch(name) as watch:
        monkeypatch.setattr(BlockingTransport, "stream", fail)
        link.cut()
        with pytest.raises(ValueError, match="own error"):
            watch.get(timeout=5)
        monkeypatch.undo()
        direct.put(name, "value")
        assert polled(watch).value == b"value"


WITH_REAL_THREADS = """
from gevent import monkey
monkey.patch_all(thread=False)
import sys, pykvd
with pykvd.Client(sys.argv[1]) as client, client.watch(sys.argv[2]) as watch:
    print(flush=True)
    input()
    try:
        client.get("key", timeout=0.5)
    except TimeoutError:
        print(flush=True)
    input()
    client.get("key")
    print(flush=True)
    print(watch.get(timeout=10).value.decode())
"""


@pytest.mark.skipif(not importlib.util.find_spec("gevent"), reason="gevent is not installed")
def test_calls_and_watches_reconnect_if_gevent_has_left_the_threads_real(link, direct, name):
    """There a socket serves only the thread that has made it."""
    link.round_trip = 0
    command = [sys.executable, "-c", WITH_REAL_THREADS, link.endpoint, name]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as program:
        program.stdout.readline()
        with link.stalled():
            print(file=program.stdin, flush=True)
            program.stdout.readline()
        outlive(direct, 1)  # time for a dial
        print(file=program.stdin, flush=True)
        program.stdout.readline()
        link.cut()
        direct.put(name, "value")
        assert program.communicate(timeout=TIMEOUT)[0] == "value\n"


def test_a_get_raises_a_refused_login_and_its_watch_goes_on_once_the_password_fits(make):
    with (
        running(PYKVD, ["--bcrypt-cost=4"]) as server,
        slow_link(server.endpoint, 0) as link,
        Client(server.endpoint, user="root", password="password", timeout=TIMEOUT) as admin,
    ):
        for user in "root", "app":
            admin.auth.add_user(user, "password")
            admin.auth.grant_role(user, "root")
        admin.auth.enable()
        client = make(link.endpoint, user="app", password="password", timeout=TIMEOUT)
        watch = client.watch("key")
        admin.auth.change_password("app", "another")
        link.cut()
        with pytest.raises(AuthFailed):
            polled(watch)
        # A refusal that arrives between two calls may be out of date at the second.
        with link.stalled():
            assert poll(watch) is None
        outlive(admin, 1)
        admin.auth.change_password("app", "password")
        admin.put("key", "value")
        assert polled(watch).value == b"value"
        client.close()


def test_refresh_succeeds_by_its_first_attempt_if_a_retry_would_come_too_late(link, make):
    link.round_trip = 0
    lease = make(link.endpoint, timeout=TIMEOUT).lease(600)
    link.round_trip = 2
    assert lease.refresh(timeout=4.5) == 600
    # The client now knows the link, and does not ask for further connections.
    connections = link.connections
    assert lease.refresh(timeout=4.5) == 600
    assert link.connections == connections


def test_a_renewal_logs_in_again_if_its_token_is_refused_after_the_attempts_timeout(make):
    login = {"user": "root", "password": "password", "timeout": TIMEOUT}
    with running(PYKVD, ["--bcrypt-cost=4"]) as server, slow_link(server.endpoint, 0) as link:
        with Client(server.endpoint, timeout=TIMEOUT) as admin:
            admin.auth.add_user("root", "password")
            admin.auth.grant_role("root", "root")
            admin.auth.enable()
        client = make(link.endpoint, **login)
        lease = client.lease(600)
        with Client(server.endpoint, **login) as admin:
            admin.auth.change_password("root", "password")
        link.round_trip = 0.9
        assert lease.refresh(timeout=6.5) == 600
        client.close()


def test_closing_the_client_does_not_wait_for_a_renewals_hung_dial(link, make, monkeypatch):
    for module in (sync, aio):
        monkeypatch.setattr(module, "CLOSE_TIMEOUT", 3600)
    monkeypatch.setattr(renewal_attempts, "RETRY_LIFETIME", 3600)
    client = make(link.endpoint, timeout=TIMEOUT, times=Times(dial=3600))
    lease = client.lease(600)
    with ThreadPoolExecutor() as pool, link.stalled():
        with pytest.raises(DeadlineExceeded):
            client.get("key", timeout=0.5)  # the next call dials anew
        with pytest.raises(DeadlineExceeded):
            lease.refresh(timeout=0.5)
        wait_until(lambda: link.connections > 1, "the dial")
        pool.submit(client.close).result(5)  # later the server would end the dial


def test_a_refresh_that_is_answered_in_time_starts_no_thread(direct, monkeypatch):
    lease = direct.lease(600)
    lease.refresh()  # a client's first renewal may have to dial
    monkeypatch.setattr(Job, "__init__", lambda *_: pytest.fail("a thread for a renewal"))
    assert lease.refresh() == 600


def test_a_late_response_ends_a_refresh_while_its_retry_still_dials(link, make, monkeypatch):
    timeouts = iter([0.1, 3600])
    monkeypatch.setattr(renewal_attempts.RenewalAttempts, "timeout", lambda *_: next(timeouts))
    link.round_trip = 0
    lease = make(link.endpoint, timeout=TIMEOUT, times=Times(dial=3600)).lease(600)
    with ThreadPoolExecutor() as pool, link.hung_dials():
        with link.stalled():
            refresh = pool.submit(lease.refresh, timeout=TIMEOUT)
            wait_until(lambda: link.connections > 1, "the retry to dial")
        assert refresh.result(TIMEOUT / 4) == 600


def test_a_refresh_keeps_its_timeout_if_no_thread_can_start(link, monkeypatch):
    monkeypatch.setattr(renewal_attempts, "RETRY_LIFETIME", TIMEOUT)
    link.round_trip = 0
    with Client(link.endpoint, timeout=TIMEOUT) as client, ThreadPoolExecutor() as pool:
        lease = client.lease(600)
        monkeypatch.setattr(Job, "start", lambda _: False)
        with link.stalled(), pytest.raises(DeadlineExceeded):
            pool.submit(lease.refresh, timeout=0.5).result(TIMEOUT / 4)
        assert lease.refresh() == 600


def test_calls_get_their_outcome_if_each_endpoint_needs_over_half_of_the_timeout(
    links, make, direct, name
):
    client = connect(make, links)
    for link in links:
        link.round_trip = 2.1
    assert client.put(name, "once", timeout=4).revision == direct.get(name).mod_revision
    assert client.get(name, timeout=4).version == 1
    with pytest.raises(FutureRevision):
        client.get(name, revision=10**9, timeout=4)


def test_a_response_that_is_arriving_is_not_requested_from_another_endpoint(
    links, make, direct, name
):
    """It takes 4 seconds, which is over half of the timeout."""
    fill(direct, name, 5)
    client = connect(make, links)
    assert len(client.range(name, prefix=True, timeout=7.5)) == 5
    assert sum(link.responses.bytes for link in links) < 6 * MEGABYTE


def test_a_response_that_cannot_arrive_in_time_is_requested_from_another_endpoint(
    server, make, direct, name
):
    """It would take 8 seconds from the first endpoint."""
    fill(direct, name, 1)
    with slow_link(server.endpoint, 0, bits_per_second=1e6) as link:
        client = make([link.endpoint, server.endpoint], timeout=TIMEOUT)
        assert len(client.range(name, prefix=True, timeout=4)) == 1
        assert link.responses.bytes > MEGABYTE / 100


def test_pykvctl_applies_its_size_limit_to_a_response_that_comes_late(links, direct, name):
    fill(direct, name, 4)
    endpoints = ",".join(link.endpoint for link in links)
    flags = f"--endpoints={endpoints}", "--command-timeout=6s", f"--max-recv-bytes={MEGABYTE}"
    command = [sys.executable, "-m", "pykvctl", *flags, "get", "--prefix", name]
    refused = subprocess.run(command, capture_output=True, check=False, timeout=TIMEOUT)
    assert (refused.returncode, refused.stdout) == (1, b"")
    assert b"larger than max" in refused.stderr


def test_a_watch_is_confirmed_behind_another_watchs_long_message(server, make, direct, name):
    """The message takes longer than a silent server is given."""
    value = bytes(MEGABYTE)
    with slow_link(server.endpoint, 0, bits_per_second=8 * MEGABYTE / (OPEN_TIMEOUT + 2)) as link:
        client = make(link.endpoint, timeout=TIMEOUT)
        with client.watch(name) as busy:
            direct.put(name, value)
            wait_until(lambda: link.responses.bytes > MEGABYTE / 100, "the message to begin")
            with client.watch("other"):
                assert busy.get(timeout=TIMEOUT).value == value
    assert link.responses.bytes < 1.1 * MEGABYTE


def test_snapshot_messages_are_large_only_if_no_timeout_limits_each_of_them(tmp_path):
    """A large message could outlast, on a slow link, a timeout that etcd's messages meet."""
    with running(PYKVD) as server, Client(server.endpoint, timeout=TIMEOUT) as client:
        client.put("large", bytes(MEGABYTE))

        def messages(**options):
            sent = sent_snapshot_messages(server)
            size = client.maintenance.save_snapshot(tmp_path / "saved.db", **options)
            return size, sent_snapshot_messages(server) - sent

        assert max(map(len, client.maintenance.snapshot())) == 32 << 10
        size, count = messages(timeout=TIMEOUT)
        assert count >= size / (32 << 10)
        size, count = messages()
        assert count <= size / (256 << 10) + 2


def sent_snapshot_messages(server):
    with urlopen(f"http://{server.endpoint}/metrics") as page:
        found = re.search(rb'grpc_server_msg_sent_total{.*"Snapshot".*} (\d+)', page.read())
    return int(found[1])
