"""Queues work through a rolling upgrade to level 6, whose files the last release then refuses."""

import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import pykvd
from pykvd.common.formats import WRITTEN_BY_NEWER
from pykvd.common.levels import HIGHEST, Level
from tests.harness import PYKVD, wait_until
from tests.harness.releases import LAST, released
from tests.integration.cluster.cluster import clustered
from tests.integration.releases.mixed import level, replace

pytestmark = pytest.mark.interop

WORKER = """
import sys
import pykvd

with pykvd.Client(sys.argv[2:], timeout=60) as client:
    while not client.get("stop"):
        try:
            with client.queue("jobs").claim(timeout=1, attempts=3) as job:
                client.put(b"done/%b/%b" % (job, sys.argv[1].encode()), "")
        except TimeoutError:
            pass
"""


@pytest.fixture(scope="module")
def last(tmp_path_factory):
    """The last release as a kind of server, and its source."""
    source = tmp_path_factory.mktemp("last")
    return released(LAST, source), source


def with_release(source, program, *arguments):
    start = f"import sys; sys.path.insert(0, {str(source)!r})\n" if source else ""
    return [sys.executable, "-c", start + program, *map(str, arguments)]


def test_old_and_new_workers_do_each_job_once_through_a_rolling_upgrade_to_level_6(last):
    old, source = last
    stopping = threading.Event()

    def produce(client):
        for number in count():
            client.queue("jobs").put(f"{number}")
            if stopping.wait(0.03) or number == 5000:
                return number + 1
        return None

    def done(client):
        return [kv.key.split(b"/")[1:] + [kv.version] for kv in client.range("done/", prefix=True)]

    def wait_for_both(client):
        since = Counter(name for _, name, _ in done(client))

        def have_worked():
            return len(Counter(name for _, name, _ in done(client)) - since) == 2

        wait_until(have_worked, "jobs of both workers", pause=0.2)

    with clustered() as cluster:
        for member in cluster:
            member.kind = old
        cluster.start()
        endpoints = [member.endpoint for member in cluster]
        wait_until(lambda: all(level(each) == Level.V0_7 for each in cluster), "the old level")
        workers = [
            subprocess.Popen(with_release(each, WORKER, name, *endpoints))
            for each, name in ((source, "old"), (None, "new"))
        ]
        with pykvd.Client(endpoints, timeout=60) as client, ThreadPoolExecutor(1) as pool:
            try:
                client.queue("jobs").put("delayed", delay=3600)
                producing = pool.submit(produce, client)
                for member in cluster:
                    wait_for_both(client)
                    assert level(member) == Level.V0_7
                    replace(member, PYKVD)
                wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")
                wait_for_both(client)
                stopping.set()
                jobs = producing.result()
                wait_until(lambda: client.queue("jobs").counts() == (0, 0, 1, 0), "the last job")
                client.put("stop", "")
                assert [worker.wait(60) for worker in workers] == [0, 0]
            finally:
                stopping.set()
                for worker in workers:
                    worker.kill()
                    worker.wait()
            runs = sorted((int(job), times) for job, _, times in done(client))
        assert runs == [(number, 1) for number in range(jobs)]
        cluster.wait_equal()


FILL = """
import os, sys
import pykvd

server = pykvd.serve(pykvd.Config(backend_batch_interval="1h"), data_dir=sys.argv[1], port=None)
client = server.__enter__().client()
queue = client.queue("q")
client.queue("q/dead").put("taken by the pick of level 5")
queue.put_many(["failed", "retried", "waiting"])
queue.put("delayed", delay=3600)
assert queue.get() == b"taken by the pick of level 5"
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


def test_the_last_releases_queue_replays_whole_and_that_release_then_refuses_level_6(
    last, tmp_path
):
    old, source = last
    directory, snapshot = tmp_path / "data", tmp_path / "snapshot.db"
    subprocess.run(with_release(source, FILL, directory), check=True, capture_output=True)
    with pykvd.serve(data_dir=directory, port=None) as server, server.client() as client:
        queue = client.queue("q")
        assert queue.counts() == (2, 0, 1, 1)
        assert client.queue("q/dead").counts() == (0, 0, 0, 0)
        with (claim := queue.claim(attempts=3)) as job:
            assert (job, claim.attempt) == (b"retried", 2)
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
        assert f"{WRITTEN_BY_NEWER}, version 6" in refused.stderr
        assert files(tmp_path) == before
