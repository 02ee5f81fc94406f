"""Queues work through a rolling upgrade and a killed leader, with workers of both releases."""

import subprocess
import sys
from contextlib import ExitStack
from itertools import product

import pytest

import pykvd
from pykvd.common.formats import WRITTEN_BY_NEWER
from pykvd.common.levels import HIGHEST
from tests.harness import PYKVD, wait_until
from tests.harness.releases import HIGHEST_LEVELS, LAST, released
from tests.integration.cluster.cluster import clustered
from tests.integration.daemon.processes import running
from tests.integration.releases.mixed import level, replace

OLD_LEVEL = HIGHEST_LEVELS[LAST]

WORKER = """
import signal, sys, threading
import pykvd

name, *endpoints = sys.argv[1:]
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with pykvd.Client(endpoints, timeout=60) as client:
    def handle(job):
        stop.wait(0.1)  # so that neither worker keeps up alone
        if job.attempt == 1 and job.value.endswith(b"7"):
            raise pykvd.client.Retry(0.1)
        client.put(b"done/%b/%b" % (job.value, name.encode()), "")
        return job.value

    client.queue("jobs").work(handle, stop=stop, concurrency=3, result_ttl=600)
"""
PRODUCER = """
import itertools, signal, sys, threading
import pykvd

name, *endpoints = sys.argv[1:]
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with pykvd.Client(endpoints, timeout=60) as client:
    client.queue("jobs").put("delayed", delay=3600)
    for number in itertools.count():
        value = f"{name}-{number}"
        client.queue("jobs").put(value, name=value if number % 2 else None)
        print(value, flush=True)
        if stop.wait(0.05) or number == 3000:
            break
"""


@pytest.fixture(scope="module")
def last(tmp_path_factory):
    """The last release as a kind of server, and its source."""
    source = tmp_path_factory.mktemp("last")
    return released(LAST, source), source


def with_release(source, program, *arguments):
    start = f"import sys; sys.path.insert(0, {str(source)!r})\n" if source else ""
    return [sys.executable, "-c", start + program, *map(str, arguments)]


def test_old_and_new_workers_do_each_job_once_through_a_rolling_upgrade_and_a_killed_leader(last):
    old, source = last

    def done():
        return [
            (*kv.key.decode().split("/")[1:], kv.version)
            for kv in client.range("done/", prefix=True)
        ]

    def wait_for_each_pair():
        """The jobs of each producer go to both workers."""
        since = set(done())

        def have_worked():
            pairs = {(job[:3], worker) for job, worker, _ in set(done()) - since}
            return pairs == set(product(["old", "new"], repeat=2))

        wait_until(have_worked, "jobs of both workers", 120, pause=0.2)

    def start(program):
        return [
            stack.enter_context(running(*with_release(each, program, name, *endpoints)))
            for each, name in ((source, "old"), (None, "new"))
        ]

    def stop(processes):
        for each in processes:
            each.terminate()
        printed = "".join(each.stdout.read() for each in processes)
        assert [each.wait(60) for each in processes] == [0, 0]
        return printed.split()

    with clustered() as cluster, ExitStack() as stack:
        for member in cluster:
            member.kind = old
        cluster.start()
        endpoints = [member.endpoint for member in cluster]
        client = stack.enter_context(pykvd.Client(endpoints, timeout=60))
        wait_until(lambda: all(level(each) == OLD_LEVEL for each in cluster), "the old level")
        workers, producers = start(WORKER), start(PRODUCER)
        for member in cluster:
            wait_for_each_pair()
            assert level(member) == OLD_LEVEL
            replace(member, PYKVD)
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the new level")
        wait_for_each_pair()
        cluster.leader().kill()
        wait_for_each_pair()
        cluster.heal()
        jobs = stop(producers)
        wait_until(lambda: client.queue("jobs").counts() == (0, 0, 2, 0), "the last job", 120)
        stop(workers)
        assert sorted((job, times) for job, _, times in done()) == [
            (job, 1) for job in sorted(jobs)
        ]
        cluster.wait_equal()


CANCELLED = """
import sys
import pykvd

with pykvd.Client(sys.argv[1], timeout=60) as client:
    with client.queue("q").claim(on_lost="ignore") as value:
        print(value.decode(), flush=True)
        sys.stdin.readline()
    for letter in client.queue("q").failed():
        print(letter.name.decode(), client.queue("q").put_back(letter), flush=True)
"""


def test_the_last_release_loses_no_job_beside_a_cancelled_marker_and_a_letter_with_its_name(last):
    with pykvd.serve() as server, server.client() as client:
        queue = client.queue("q")
        queue.put("failed", name="letter")
        queue.work(lambda _: pykvd.client.GiveUp(), burst=True)
        key = queue.put("cancelled", name="doc")
        command = with_release(last[1], CANCELLED, server.endpoint)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as old:
            assert old.stdout.readline() == b"cancelled\n"
            queue.cancel(key)
            queue.put("final", name="doc")
            assert old.communicate(b"\n", 60)[0] == b"letter True\n"
        assert {queue.get(60), queue.get(60)} == {b"final", b"failed"}
        assert not client.count("q#/", prefix=True)


FILL = """
import os, sys
import pykvd

server = pykvd.serve(pykvd.Config(backend_batch_interval="1h"), data_dir=sys.argv[1], port=None)
client = server.__enter__().client()
queue = client.queue("q")
queue.put_many(["taken by a pick", "failed", "retried", "waiting"])
queue.put("delayed", delay=3600)
assert queue.get() == b"taken by a pick"
for options in ({"attempts": 1}, {"attempts": 3}):
    try:
        with queue.claim(**options):
            raise KeyError
    except KeyError:
        pass
os._exit(0)
"""


def files(directory):
    return {each: each.read_bytes() for each in directory.rglob("*") if each.is_file()}


def test_the_picks_in_a_log_of_0_15_replay_and_that_release_then_refuses_the_new_level(
    tmp_path, tmp_path_factory
):
    old = released("0.15.0", source := tmp_path_factory.mktemp("release"))
    directory, snapshot = tmp_path / "data", tmp_path / "snapshot.db"
    subprocess.run(with_release(source, FILL, directory), check=True, capture_output=True)
    with pykvd.serve(data_dir=directory, port=None) as server, server.client() as client:
        queue = client.queue("q")
        with (claim := queue.claim(attempts=3)) as job:
            assert (job, claim.attempt) == (b"retried", 2)
        assert queue.counts() == (1, 0, 1, 1)
        client.maintenance.save_snapshot(snapshot)

    before = files(tmp_path)
    url = "http://127.0.0.1:0"
    urls = [f"--{flag}-urls={url}" for flag in ("listen-client", "advertise-client", "listen-peer")]
    restore = "snapshot", "restore", snapshot, f"--data-dir={tmp_path / 'restored'}"
    for command in (
        [*old.command, f"--data-dir={directory}", *urls],
        with_release(
            source, "import runpy; runpy.run_module('pykvctl', run_name='__main__')", *restore
        ),
    ):
        refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert refused.returncode
        assert f"{WRITTEN_BY_NEWER}, version {HIGHEST}" in refused.stderr
        assert files(tmp_path) == before
