"""`pykvctl queue` beside the library's queues, on both servers."""

import json
import os
import signal
import subprocess
import sys
import threading
from base64 import b64decode
from contextlib import suppress
from socket import create_server, gethostname
from uuid import uuid4

import pytest

import pykvd
from pykvd.client.recipes.queue import BaseQueue
from tests.harness import PYKVD, running
from tests.harness.completion import offered
from tests.harness.releases import released
from tests.integration.pykvctl.past import Cli
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


@pytest.fixture(scope="module")
def client(server):
    with pykvd.Client(server.endpoint, timeout=60) as client:
        yield client


@pytest.fixture
def cli(server):
    return Cli(server)


@pytest.fixture
def name():
    return f"queues/{uuid4().hex}"


def fail(queue, many=1):
    for _ in range(many):
        with suppress(ZeroDivisionError), queue.claim(attempts=1, blocking=False):
            raise ZeroDivisionError


def with_failed(queue, *values):
    queue.put_many(values)
    fail(queue, len(values))
    return queue


def drained(queue):
    return [queue.get(blocking=False) for _ in range(queue.counts().waiting)]


def test_queue_status_counts_waiting_claimed_delayed_and_failed_items(cli, client, name):
    queue = with_failed(client.queue(name), "a", "b")
    queue.put_many(["later"] * 3, delay=600)
    queue.put_many(["now"] * 5)
    with queue.claim():
        assert cli("queue", "status", name) == "waiting\t4\nclaimed\t1\ndelayed\t3\nfailed\t2\n"
        assert json.loads(cli("queue", "status", f"{name}/", "-wjson")) == queue.counts()._asdict()
        assert "|4|1|3|2|" in cli("queue", "status", name, "-wtable").replace(" ", "")


def test_queue_failed_lists_items_with_control_bytes_escaped(cli, client, name):
    items = with_failed(client.queue(name), b"\x1b[2J\xff\n", b"plain").failed()
    first, second = (item.key.decode() for item in items)
    assert cli("queue", "failed", name) == f'"{first}"\t"\\x1b[2J\\xff\\n"\n"{second}"\t"plain"\n'
    assert '"\\x1b[2J\\xff\\n"' in cli("queue", "failed", name, "-wtable")
    (shown,) = json.loads(cli("queue", "failed", name, "-wjson", "--limit=1"))["items"]
    assert (b64decode(shown["key"]), b64decode(shown["value"])) == (items[0].key, items[0].value)


def with_recorded_error(queue):
    stop = threading.Event()

    def handler(_):
        stop.set()
        raise ValueError("two\nlines")

    queue.put("bad")
    queue.work(handler, attempts=1, stop=stop)
    return queue


def test_queue_failed_shows_the_error_host_and_process_of_a_job(cli, client, name):
    queue = with_recorded_error(with_failed(client.queue(name), "older"))
    older, newer = cli("queue", "failed", name).splitlines()
    assert older.split("\t")[1:] == ['"older"']
    origin = [f'"{gethostname()}"', str(os.getpid())]
    assert newer.split("\t")[1:] == ['"bad"', '"ValueError: two\\nlines"', *origin]
    assert "ERROR" in cli("queue", "failed", name, "-wtable")
    older, newer = json.loads(cli("queue", "failed", name, "-wjson"))["items"]
    assert ("error" in older, newer["error"]) == (False, "ValueError: two\nlines")
    cli("queue", "retry", name, queue.failed()[1].key.decode())
    assert client.count(f"__failed/{name}", prefix=True) == 1


OLD_WORKER = """
import sys
sys.path.insert(0, sys.argv[1])
import pykvd
assert pykvd.__version__ == "0.14.1"
with pykvd.Client(sys.argv[2], timeout=60) as client:
    queue = client.queue(sys.argv[3])
    (failed,) = queue.failed()
    assert (failed.value, queue.counts()) == (b"bad", (0, 0, 0, 1))
    assert queue.put_back(failed)
    try:
        with queue.claim(attempts=1) as item:
            raise KeyError
    except KeyError:
        assert (item, queue.counts()) == (b"bad", (0, 0, 0, 1))
"""


def test_a_worker_of_0_14_1_is_not_confused_by_recorded_errors(server, client, name, tmp_path):
    released("0.14.1", tmp_path)
    queue = with_recorded_error(client.queue(name))
    subprocess.run([sys.executable, "-c", OLD_WORKER, tmp_path, server.endpoint, name], check=True)
    assert [(each.value, each.error) for each in queue.failed()] == [(b"bad", None)]


def test_queue_retry_requeues_a_single_item_by_the_key_that_queue_failed_prints(cli, client, name):
    queue = client.queue(name)
    client.put(name.encode() + b"/\xff\t", "by hand")
    fail(queue)
    with_failed(queue, "stays")
    key = cli.lines("queue", "failed", name)[-1][0]
    assert cli("queue", "retry", name, key) == "put back 1 item\n"
    assert (drained(queue), queue.counts().failed) == ([b"by hand"], 1)
    assert cli.fails("queue", "retry", name, key)[1] == 1


def test_queue_retry_accepts_keys_printed_by_queue_failed_with_hex(cli, client, name):
    with_failed(client.queue(name), "ab")
    assert r"\x61\x62" in cli("queue", "failed", name, "--hex", "-wtable")
    ((key, value),) = cli.lines("queue", "failed", name, "--hex")
    assert (key[:9], value) == (r'"\x5f\x5f', r'"\x61\x62"')
    assert cli("queue", "retry", name, key) == "put back 1 item\n"


@pytest.mark.parametrize(("limit", "more"), [(0, False), (1, True), (2, False)])
def test_queue_failed_with_a_limit_says_when_items_were_omitted(cli, client, name, limit, more):
    with_failed(client.queue(name), "a", "b")
    words = ["queue", "failed", name, f"--limit={limit}"]
    assert (b"of 2 failed items" in run_cli(words, cli.environ)[1]) == more
    shown = json.loads(cli(*words, "-wjson"))
    assert (shown["count"], shown["more"]) == (2, more)


@pytest.mark.parametrize("form", ["-wsimple", "-wtable"])
def test_queue_failed_truncates_long_values_only_on_a_terminal(cli, client, name, form):
    value = "x" * 5000
    (item,) = with_failed(client.queue(name), value).failed()
    assert value in cli("queue", "failed", name, form)
    shown = on_pty(["queue", "failed", name, form], cli.environ | {"TERM": "xterm"})
    assert len(shown) < len(value)
    assert item.key in shown
    assert b'x"...' in shown
    assert b"(5.0 kB)" in shown


def test_queue_retry_warns_when_items_put_under_custom_keys_are_requeued_under_new_keys(
    cli, client, name
):
    queue = with_failed(client.queue(name), "unnamed")
    client.put_many({f"{name}/{each}": "" for each in ("7", "doc-8", "doc-9")})
    fail(queue, 3)
    told = run_cli(["queue", "retry", name, queue.failed()[-1].key.decode()], cli.environ)[1]
    assert f'"{name}/doc-9" came back under a new key' in told.decode()
    told = run_cli(["queue", "retry", name, "--all"], cli.environ)[1]
    assert f'"{name}/7" and 1 more came back under' in told.decode()
    fail(queue, 4)
    assert run_cli(["queue", "retry", name, "--all"], cli.environ)[1] == b""


def test_an_interrupted_queue_retry_reports_how_many_items_it_requeued(
    cli, client, name, monkeypatch
):
    queue, put_back = with_failed(client.queue(name), "a", "b", "c"), BaseQueue.put_back

    def interrupted(self, item):
        if item.value == b"c":
            signal.raise_signal(signal.SIGINT)
        return put_back(self, item)

    monkeypatch.setattr(BaseQueue, "put_back", interrupted)
    # The program runs without Python's handler, so the command needs its own.
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        out, told, status = run_cli(["queue", "retry", name, "--all"], cli.environ)
    finally:
        signal.signal(signal.SIGINT, before)
    assert (out, status, queue.counts().failed) == (b"put back 2 items\n", 130, 1)
    assert b"run the command again" in told


def test_queue_retry_preserves_the_priority_of_failed_items(cli, client, name):
    queue = client.priority_queue(name)
    queue.put("failed 1", 1)
    queue.put("failed 5", 5)
    client.put(f"{name}/00007/{0:016}", "failed 7")  # as etcd's client writes it
    fail(queue, 3)
    for priority in (1, 3, 9):
        queue.put(str(priority), priority)
    client.put(f"{name}/00005/{9 * 10**18}", "5")  # from a host whose clock is ahead
    assert json.loads(cli("queue", "retry", name, "--all", "-wjson")) == {"retried": 3}
    assert drained(queue) == [b"1", b"failed 1", b"3", b"5", b"failed 5", b"failed 7", b"9"]


@pytest.mark.parametrize("inner", ["high", "12345", "1" * 19])
def test_queue_retry_on_a_parent_prefix_takes_a_nested_queues_item_only_by_its_key(
    cli, client, name, inner
):
    queue = with_failed(client.queue(f"{name}/{inner}"), "job")
    cli("queue", "retry", name, "--all")
    (failed,) = queue.failed()
    cli("queue", "retry", name, failed.key.decode())
    (item,) = client.range(name, prefix=True)
    assert item.key.decode().rpartition("/")[0] == f"{name}/{inner}"
    assert drained(queue) == [b"job"]


def test_queue_retry_all_requeues_each_failed_job_only_once_even_if_it_fails_again(
    cli, client, name, monkeypatch
):
    values = [b"%d" % number for number in range(40)]  # more than a page
    client.put_many({f"__failed/{name}/{at:034}/1": value for at, value in enumerate(values)})
    queue, put_back = client.queue(name), BaseQueue.put_back
    again = set(values[:3])

    def beside_a_worker(self, item):
        done = yield from put_back(self, item)
        if item.value in again:
            again.remove(item.value)
            fail(queue)
            client.delete(f"__failed/{name}/{5:034}/1")
            client.compact(client.put("other", "").revision)
        return done

    monkeypatch.setattr(BaseQueue, "put_back", beside_a_worker)
    assert len(cli.lines("queue", "failed", name)) == 40
    assert cli("queue", "retry", name, "--all") == "put back 39 items\n"
    assert [item.value for item in queue.failed()] == values[:3]
    assert [item.value for item in client.range(name, prefix=True)] == values[3:5] + values[6:]


def test_queue_commands_list_and_retry_items_inside_a_namespace(cli, client, name):
    queue = with_failed(client.namespace("/shop/").queue(name), "a", "b")
    place = name, "--namespace=/shop/"
    assert "failed\t2" in cli("queue", "status", *place)
    printed = cli.lines("queue", "failed", *place)[0][0].strip('"')
    assert client.get_text(printed) == "a"
    for key in (printed, queue.failed()[1].key.decode()):
        cli("queue", "retry", *place, key)
    assert drained(queue) == [b"a", b"b"]


@pytest.mark.parametrize("words", [["status"], ["failed"], ["retry", "--all"]])
def test_a_queue_name_that_includes_its_namespace_prefix_suggests_the_namespace_flag(
    cli, client, name, words
):
    with_failed(client.namespace("/shop/").queue(name), "a")
    told = run_cli(["queue", *words, f"/shop/{name}"], cli.environ)[1]
    assert f'"{name}" --namespace "/shop/"' in told.decode()
    assert run_cli(["queue", *words, name, "--namespace=/shop/"], cli.environ)[1] == b""


def test_queue_status_warns_once_if_both_namespaced_and_plain_clients_use_the_same_queue(
    cli, client, name
):
    client.namespace("/shop/").queue(name).put("a", delay=600)
    client.put(f"__failed//shop/{name}/b/1", "b")
    shown = on_pty(["queue", "status", f"/shop/{name}"], cli.environ).decode()
    (warning,) = shown.splitlines()[4:]
    assert warning.endswith('--namespace "/shop/"')


def test_queue_failed_with_an_unknown_queue_name_hints_to_check_the_name(cli, client, name):
    client.queue(name).put("a")
    assert b"hint" not in on_pty(["queue", "failed", name], cli.environ)
    assert b"check the name" in on_pty(["queue", "failed", name[:-1]], cli.environ)


def test_queue_commands_with_invalid_arguments_fail_and_write_nothing(cli, client, name):
    key = with_failed(client.queue(name), "a").failed()[0].key.decode()
    revision = client.put("data", "").revision
    for words, text in [
        (["status"], "needs the name"),
        (["status", ""], "needs the name"),
        (["failed", name, "more"], "needs the name"),
        (["failed", name, "--limit=-1"], "--limit"),
        (["retry", "--all"], "either a key or --all"),
        (["retry", name], "either a key or --all"),
        (["retry", name, key, "--all"], "either a key or --all"),
        (["retry", name, ""], "no failed item"),
        (["retry", name, "data"], "no failed item"),
        (["retry", "other", key], "no failed item"),
        (["retry", name, '"\\q"'], "escape"),
        (["retry", name, "--all", "-wfields"], "not supported"),
        (["retry", name, "--all", "-wprotobuf"], "not supported"),
        (["retry", name, key, "--max-request-bytes=200"], "limit"),
    ]:
        out, told, status = run_cli(["queue", *words], cli.environ)
        assert (out, status != 0, text in told.decode()) == (b"", True, True), (words, told)
    assert client.range("data").revision == revision


def test_queue_retry_all_stops_at_a_prefix_quota_and_reports_how_many_jobs_it_requeued():
    with running(PYKVD, ["--bcrypt-cost=4"]) as server, pykvd.Client(server.endpoint) as client:
        cli = Cli(server)
        with_failed(client.namespace("/shop/").queue("jobs"), "a", "b", "c")
        cli("quota", "set", "/shop/jobs/", "--keys=2")
        for user in ("root", "shop"):
            client.auth.add_user(user, "secret")
            client.auth.add_role(user)
            client.auth.grant_role(user, user)
        client.auth.grant_permission("shop", "readwrite", "/shop/", prefix=True)
        client.auth.enable()
        cli.environ["ETCDCTL_USER"] = "shop:secret"
        told = run_cli(["queue", "status", "/shop/jobs"], cli.environ)[1]
        assert b'"__failed//shop/jobs/"' in told
        place = "jobs", "--namespace=/shop/"
        out, told, status = run_cli(["queue", "retry", *place, "--all"], cli.environ)
        assert (out, status) == (b"put back 2 items\n", 1)
        assert b"No room in the quota" in told
        assert cli("queue", "status", *place) == "waiting\t2\nclaimed\t0\ndelayed\t0\nfailed\t1\n"


def test_queue_status_against_an_unresponsive_server_fails_with_deadline_exceeded():
    with create_server(("127.0.0.1", 0)) as silent:
        flags = f"--endpoints=127.0.0.1:{silent.getsockname()[1]}", "--command-timeout=50ms"
        _, told, status = run_cli(["queue", "status", "jobs", *flags], {})
    assert (status, b"deadline exceeded" in told) == (1, True)


def test_queue_subcommands_tab_complete():
    assert list(offered("queue", "")) == ["status", "failed", "retry"]
