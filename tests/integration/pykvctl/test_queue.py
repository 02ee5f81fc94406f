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
from pykvd.client.queues import putting_back
from tests.harness import PYKVD, running
from tests.harness.completion import offered
from tests.harness.old_queues import item_key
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
    queue.work(handler, attempts=1, stop=stop, store_messages=True)
    return queue


def test_queue_failed_shows_the_error_host_and_process_of_a_job(cli, client, name):
    queue = with_recorded_error(with_failed(client.queue(name), "older"))
    older, newer = cli("queue", "failed", name).splitlines()
    assert older.split("\t")[1:] == ['"older"']
    origin = [f'"{gethostname()}"', str(os.getpid())]
    *cells, traceback = newer.split("\t")[1:]
    assert cells == ['"bad"', '"ValueError: two\\nlines"', *origin]
    assert traceback.startswith('"Traceback (most recent call last):\\n')
    assert b"\n    ValueError: two" in on_pty(
        ["queue", "failed", name], cli.environ | {"TERM": "xterm"}
    )
    assert "ERROR" in cli("queue", "failed", name, "-wtable")
    older, newer = json.loads(cli("queue", "failed", name, "-wjson"))["items"]
    assert ("error" in older, newer["error"]) == (False, "ValueError: two\nlines")
    assert newer["traceback"] == queue.failed()[1].traceback


def test_queue_retry_requeues_a_single_item_by_the_key_that_queue_failed_prints(cli, client, name):
    queue = client.queue(name)
    client.put(b"__failed/%b/\xff\t/1" % name.encode(), "by hand")  # as 0.15.0 has stored it
    assert b"dead letters (1) of 0.15.0" in run_cli(["queue", "failed", name], cli.environ)[1]
    with_failed(queue, "stays")
    key = cli.lines("queue", "failed", name)[0][0]
    assert cli("queue", "retry", name, key) == "put back 1 job\n"
    assert (drained(queue), queue.counts().failed) == ([b"by hand"], 1)
    assert cli.fails("queue", "retry", name, key)[1] == 1


def test_queue_retry_accepts_keys_printed_by_queue_failed_with_hex(cli, client, name):
    with_failed(client.queue(name), "ab")
    assert r"\x61\x62" in cli("queue", "failed", name, "--hex", "-wtable")
    ((key, value),) = cli.lines("queue", "failed", name, "--hex")
    assert (key[:9], value) == (r'"\x71\x75', r'"\x61\x62"')
    assert cli("queue", "retry", name, key) == "put back 1 job\n"


@pytest.mark.parametrize(("limit", "more"), [(0, False), (1, True), (2, False)])
def test_queue_failed_with_a_limit_says_when_items_were_omitted(cli, client, name, limit, more):
    with_failed(client.queue(name), "a", "b")
    words = ["queue", "failed", name, f"--limit={limit}"]
    assert (b"of 2 dead letters" in run_cli(words, cli.environ)[1]) == more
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


def test_an_interrupted_queue_retry_reports_how_many_items_it_requeued(
    cli, client, name, monkeypatch
):
    queue, put_back = with_failed(client.queue(name), "a", "b", "c"), putting_back.retry
    last = queue.failed()[-1].key

    def interrupted(stored, key, **options):
        if key == last:
            signal.raise_signal(signal.SIGINT)
        return put_back(stored, key, **options)

    monkeypatch.setattr(putting_back, "retry", interrupted)
    # The program runs without Python's handler, so the command needs its own.
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        out, told, status = run_cli(["queue", "retry", name, "--all"], cli.environ)
    finally:
        signal.signal(signal.SIGINT, before)
    assert (out, status, queue.counts().failed) == (b"put back 2 jobs\n", 130, 1)
    assert b"run the command again" in told


def test_queue_retry_preserves_the_priority_of_failed_items(cli, client, name):
    queue = client.priority_queue(name)
    queue.put("failed 1", 1)
    queue.put("failed 5", 5)
    client.put(f"__failed/{name}/00007/{0:016}/1", "failed 7")  # etcd's client had put it
    fail(queue, 2)
    for priority in (1, 3, 9):
        queue.put(str(priority), priority)
    queue.put("5", 5)
    assert json.loads(cli("queue", "retry", name, "--all", "-wjson")) == {"retried": 3}
    assert drained(queue) == [b"failed 1", b"1", b"3", b"failed 5", b"5", b"failed 7", b"9"]


def test_queue_retry_all_requeues_each_failed_job_only_once_even_if_it_fails_again(
    cli, client, name, monkeypatch
):
    values = [b"%d" % number for number in range(40)]  # more than a page
    queue, put_back = with_failed(client.queue(name), *values), putting_back.retry
    dropped = queue.failed()[5].key
    again = {each.key for each in queue.failed(limit=3)}

    def beside_a_worker(stored, key, **options):
        done = yield from put_back(stored, key, **options)
        if key in again:
            fail(queue)
            client.delete(dropped)
            client.compact(client.put("other", "").revision)
        return done

    monkeypatch.setattr(putting_back, "retry", beside_a_worker)
    assert len(cli.lines("queue", "failed", name)) == 40
    assert cli("queue", "retry", name, "--all") == "put back 39 jobs\n"
    assert [item.value for item in queue.failed()] == values[:3]
    assert drained(queue) == values[3:5] + values[6:]


def test_queue_commands_list_and_retry_items_inside_a_namespace(cli, client, name):
    queue = with_failed(client.namespace("/shop/").queue(name), "a", "b")
    place = name, "--namespace=/shop/"
    assert "failed\t2" in cli("queue", "status", *place)
    printed = cli.lines("queue", "failed", *place)[0][0].strip('"')
    assert client.get_text(printed).endswith("\na")
    for key in (printed, queue.failed()[1].key.decode()):
        cli("queue", "retry", *place, key)
    assert drained(queue) == [b"a", b"b"]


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
        (["retry", name, ""], "no dead letter"),
        (["retry", name, "data"], "no dead letter"),
        (["retry", "other", key], "no dead letter"),
        (["retry", name, '"\\q"'], "escape"),
        (["retry", name, "--all", "-wfields"], "not supported"),
        (["retry", name, "--all", "-wprotobuf"], "not supported"),
        (["list", "a", "b"], "at most one prefix"),
        (["show", name, "--limit=-1"], "--limit"),
        (["put"], "needs the name"),
        (["put", name], "needs a value"),
        (["put", name, "a", "--priority=65536"], "--priority"),
        (["cancel", name], "the key of a job"),
        (["cancel", name, "data"], "not a job of this queue"),
        (["retry", name, key, "--max-request-bytes=200"], "limit"),
    ]:
        out, told, status = run_cli(["queue", *words], cli.environ)
        assert (out, status != 0, text in told.decode()) == (b"", True, True), (words, told)
    assert client.range("data").revision == revision


def test_queue_retry_all_stops_at_a_prefix_quota_and_reports_how_many_jobs_it_requeued():
    with running(PYKVD, ["--bcrypt-cost=4"]) as server, pykvd.Client(server.endpoint) as client:
        cli = Cli(server)
        with_failed(client.namespace("/shop/").queue("jobs"), "a", "b", "c")
        cli("quota", "set", "/shop/jobs#/job/", "--keys=2")
        for user in ("root", "shop"):
            client.auth.add_user(user, "secret")
            client.auth.add_role(user)
            client.auth.grant_role(user, user)
        client.auth.grant_permission("shop", "readwrite", "/shop/", prefix=True)
        client.auth.enable()
        cli.environ["ETCDCTL_USER"] = "shop:secret"
        told = run_cli(["queue", "status", "jobs"], cli.environ)[1]
        assert b'"jobs#/"' in told
        place = "jobs", "--namespace=/shop/"
        out, told, status = run_cli(["queue", "retry", *place, "--all"], cli.environ)
        assert (out, status) == (b"put back 2 jobs\n", 1)
        assert b"No room in the quota" in told
        assert cli("queue", "status", *place) == "waiting\t2\nclaimed\t0\ndelayed\t0\nfailed\t1\n"


def test_queue_status_against_an_unresponsive_server_fails_with_deadline_exceeded():
    with create_server(("127.0.0.1", 0)) as silent:
        flags = f"--endpoints=127.0.0.1:{silent.getsockname()[1]}", "--command-timeout=50ms"
        _, told, status = run_cli(["queue", "status", "jobs", *flags], {})
    assert (status, b"deadline exceeded" in told) == (1, True)


def test_queue_subcommands_tab_complete():
    assert list(offered("queue", "")) == [
        "list",
        "show",
        "status",
        "put",
        "cancel",
        "failed",
        "retry",
        "metrics",
    ]


def test_queue_list_shows_each_queue_with_its_counts_oldest_job_and_workers(cli, client, name):
    client.put_many({f"{name}/data/{number}": "" for number in range(40)})
    with_failed(client.queue(f"{name}/a"), "x").put_many([""] * 50)
    client.priority_queue(f"{name}/b").put("later", 3, delay=600)
    client.put(item_key(f"{name}/old".encode()), "")
    with client.queue(f"{name}/a").claim():
        rows = [line.split("\t") for line in cli("queue", "list", name).splitlines()]
        shown = json.loads(cli("queue", "list", name, "-wjson"))["queues"]
    assert [row[:5] + row[6:] for row in rows] == [
        [f'"{name}/a"', "49", "1", "0", "1", "1"],
        [f'"{name}/b"', "0", "0", "1", "0", "0"],
        [f'"{name}/old"', "1", "0", "0", "0", "0"],
    ]
    young, none, old = (each["oldest_ready_seconds"] for each in shown)
    assert (young < 600, none, old > 86_400, rows[1][5]) == (True, None, True, "-")
    assert "OLDEST" in cli("queue", "list", "-wtable")


def test_queue_show_names_the_workers_with_their_jobs_and_the_first_waiting_jobs(cli, client, name):
    queue = client.queue(name)
    running_key = queue.put("\x1b[2J", name="doc")
    first, *_ = queue.put_many(["a", "b", "c"])
    with queue.claim():
        text = cli("queue", "show", name, "--limit=1")
        shown = json.loads(cli("queue", "show", name, "-wjson"))
    assert text.split("\n\n")[1:] == [
        (
            f'worker on "{gethostname()}", process {os.getpid()}: 1 of 1 slots\n'
            f'  "{running_key.decode()}"\t"doc"\t0\t"\\x1b[2J"'
        ),
        f'waiting: the first 1 of 3\n  "{first.decode()}"\t-\t0\t"a"\n',
    ]
    (worker,) = shown["workers"]
    assert (worker["pid"], [job["name"] for job in worker["jobs"]]) == (os.getpid(), ["doc"])
    assert [b64decode(job["value"]) for job in shown["first_waiting"]] == [b"a", b"b", b"c"]


def test_queue_show_lists_the_delayed_jobs_that_are_due_first(cli, client, name):
    queue = client.queue(name)
    late, soon = (queue.put(f"{hours} h", delay=hours * 3600) for hours in (9, 2))
    title, line = cli("queue", "show", name, "--limit=1").split("\n\n")[1].splitlines()
    assert title == "delayed: the first 1 of 2"
    assert line.startswith(
        tuple(f'  "{soon.decode()}"\t-\t0\t"2 h"\t{left}' for left in ("1h5", "2h0"))
    )
    shown = json.loads(cli("queue", "show", name, "-wjson"))["first_delayed"]
    assert [b64decode(job["key"]) for job in shown] == [soon, late]
    hours = [round(job["due_in_seconds"] / 3600) for job in shown]
    assert hours == [2, 9]
    assert "first" not in cli("queue", "show", name, "--limit=0")


def test_queue_show_leaves_out_only_the_jobs_whose_keys_were_deleted(cli, client, name):
    queue = client.queue(name)
    ready, soon, late = (queue.put("", delay=hours * 3600) for hours in (0, 2, 9))
    client.delete(ready)
    client.delete(soon)
    shown = json.loads(cli("queue", "show", name, "--limit=1", "-wjson"))
    assert [b64decode(job["key"]) for job in shown["first_delayed"]] == [late]
    assert (shown["waiting"], shown["delayed"], shown["oldest_ready_seconds"]) == (0, 1, None)


def test_queue_put_adds_a_job_whose_key_queue_cancel_takes(cli, client, name):
    place = name, "--namespace=/shop/"
    key = cli("queue", "put", *place, "later", "--delay=10m").strip()
    cli("queue", "put", *place, "last", "--priority=5")
    for value in ("draft", "final"):
        shown = json.loads(cli("queue", "put", *place, value, "--name=doc", "-wjson"))
        assert client.get_text(b64decode(shown["key"])) == value
    queue = client.priority_queue(f"/shop/{name}")
    assert queue.counts() == (2, 0, 1, 0)
    assert cli("queue", "cancel", *place, key) == "cancelled 1 waiting job\n"
    assert json.loads(run_cli(["queue", "cancel", *place, key, "-wjson"], cli.environ)[0]) == {
        "cancelled": 0
    }
    assert (drained(queue), sum(queue.counts())) == ([b"final", b"last"], 0)


def test_queue_retry_all_drops_a_dead_letter_of_0_16_whose_name_has_a_newer_job(cli, client, name):
    queue = client.queue(name)
    client.put(f"{name}#/failed/00000/{1:034}", '{"format":1,"name":"doc"}\nold')
    queue.put("new", name="doc")
    out, told, _ = run_cli(["queue", "retry", name, "--all"], cli.environ)
    assert (out, b"names have newer values: 1" in told) == (b"put back 0 jobs\n", True)
    assert drained(queue) == [b"new"]


@pytest.mark.parametrize("verb", ["list", "show", "status", "failed"])
def test_queue_commands_note_a_name_without_keys_and_a_key_that_is_left_alone(
    cli, client, name, verb
):
    out, told, status = run_cli(["queue", verb, name], cli.environ)
    assert (status, name.encode() in told) == (0, True)
    assert out.startswith(b"waiting\t0\n") == (verb in {"show", "status"})
    client.queue(name).put("a")
    assert run_cli(["queue", verb, name], cli.environ)[1] == b""
    client.put(f"{name}/doc-7", "")
    assert b"doc-7' alone" in run_cli(["queue", verb, name], cli.environ)[1]


@pytest.mark.parametrize("kind", ["queue", "priority_queue"])
def test_a_name_with_a_final_slash_is_the_same_queue_as_in_the_program(cli, client, name, kind):
    queue = getattr(client, kind)(f"{name}/")
    cli("queue", "put", f"{name}/", "job")
    assert drained(queue) == [b"job"]


def test_queue_show_says_that_a_name_waits_for_a_handler(cli, client, name):
    queue = client.queue(name)
    key = queue.put("", name="doc")
    with queue.claim(on_lost="ignore"):
        queue.cancel(key)
        assert "cancelled; its name waits for the handler" in cli("queue", "show", name)


def test_queue_retry_all_skips_the_jobs_whose_handlers_had_succeeded(cli, client, name):
    queue = with_failed(client.queue(name), "failed")
    queue.put("succeeded")
    queue.work(lambda _: {}, result_ttl=60, burst=True)
    out, told, _ = run_cli(["queue", "retry", name, "--all"], cli.environ)
    assert (out, b"had succeeded: 1" in told) == (b"put back 1 job\n", True)
    cli("queue", "retry", name, queue.failed()[0].key.decode())
    assert drained(queue) == [b"failed", b"succeeded"]


def test_queue_put_stops_reading_at_the_request_limit(cli, name):
    with open("/dev/zero", "rb") as endless:
        command = sys.executable, "-m", "pykvctl", "queue", "put", name
        done = subprocess.run(
            command, stdin=endless, capture_output=True, env=cli.environ, timeout=60, check=False
        )
    assert (done.returncode, b"above the limit" in done.stderr) == (1, True)
