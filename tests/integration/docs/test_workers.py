"""examples/worker.py and examples/nightly.py: several processes, kills and an outage."""

import os
import runpy
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest
import time_machine

import pykvd
from tests.harness import wait_until
from tests.integration.daemon.processes import EXAMPLES, running

PATIENCE = 120

#: nightly.py without its minute between two checks. The file `night` stands in for the clock, and
#: the work lasts while the file `busy` exists.
NIGHTLY = """
import pathlib, time, nightly

def make_report(night, work=nightly.make_report):
    nightly.log.info("the run of %s begins", night)
    while pathlib.Path("busy").exists():
        time.sleep(0.02)
    return work(night)

nightly.CHECK_SECONDS = 0.2
nightly.last_night = pathlib.Path("night").read_text
nightly.make_report = make_report
nightly.main()
"""


class Workers:
    """Processes of an example, each with its own log."""

    def __init__(self, server, folder, stack):
        self._folder = folder
        self._stack = stack
        self._logs = {}
        self._environment = os.environ | {
            "ETCDCTL_ENDPOINTS": server.endpoint,
            "ETCDCTL_COMMAND_TIMEOUT": "3s",
            "PYTHONPATH": str(EXAMPLES),
        }

    def start(self, *arguments):
        log = self._folder / f"{len(self._logs)}.log"
        options = {"cwd": self._folder, "env": self._environment, "stdout": subprocess.DEVNULL}
        with log.open("w") as stderr:
            command = running(sys.executable, "-W", "error", *arguments, stderr=stderr, **options)
            process = self._stack.enter_context(command)
        self._logs[process] = log
        return process

    def having_logged(self, text):
        """The processes that have logged a text, each as often as it has."""
        logs = self._logs.items()
        return [process for process, log in logs for _ in range(log.read_text().count(text))]

    def wait_for(self, text, times=1):
        wait_until(lambda: len(self.having_logged(text)) >= times, text, PATIENCE, pause=0.05)
        return self.having_logged(text)

    def wait_for_each(self, text):
        """Wait until all processes that were not killed have logged a text."""
        alive = {process for process in self._logs if process.returncode is None}
        wait_until(lambda: alive <= set(self.having_logged(text)), text, PATIENCE, pause=0.05)


@pytest.fixture
def server():
    with pykvd.serve() as server:
        yield server


@pytest.fixture
def db(server):
    with server.client() as client:
        yield client.namespace("/shop/")


@pytest.fixture
def workers(server, tmp_path):
    with ExitStack() as stack:
        yield Workers(server, tmp_path, stack)


def kill(process, db, prefix):
    """End a process, and the oldest lease below a prefix, as its `ttl` would ten seconds later."""
    process.kill()
    process.wait()
    holder = db.range(prefix, prefix=True, sort_by="create_revision")[0]
    db.existing_lease(holder.lease).revoke()


def test_the_worker_example_does_all_jobs_through_a_kill_and_an_outage(server, db, workers):
    jobs = db.queue("queues/print")
    db.put("queues/print/first", "20")
    killed = workers.start(EXAMPLES / "worker.py")
    workers.wait_for("attempt 1 at b'queues/print/first'")
    killed.kill()
    killed.wait()

    others = [workers.start(EXAMPLES / "worker.py") for _ in range(2)]
    jobs.put_many(["3"] * 10)
    wait_until(lambda: db.count("results/", prefix=True), "a result", PATIENCE)
    server.stop()
    workers.wait_for_each("waiting for the store")
    server.start()

    wait_until(lambda: not any(jobs.counts()), "an empty queue", PATIENCE, pause=0.1)
    assert db.count("results/", prefix=True) == 11
    for process in others:
        process.send_signal(signal.SIGTERM)
    assert [process.wait(PATIENCE) for process in others] == [0, 0]


def test_the_worker_example_uses_up_no_attempt_at_sigterm(db, workers):
    db.put("queues/print/endless", "100000")
    for times in range(1, 5):  # more often than the job has attempts
        process = workers.start(EXAMPLES / "worker.py")
        workers.wait_for("attempt 1 at", times)
        process.send_signal(signal.SIGTERM)
        assert process.wait(PATIENCE) == 0
    assert db.queue("queues/print").counts() == (1, 0, 0, 0)


def changed_worker(old, new):
    """The arguments that run the example as a user has adapted it."""
    source = (EXAMPLES / "worker.py").read_text()
    assert old in source
    return "-c", f"import os, pykvd\n{source.replace(old, new)}"


def test_the_worker_example_finishes_a_job_whose_last_step_meets_sigterm(db, workers):
    db.put("queues/print/flyer", "1")
    step = "os.kill(os.getpid(), signal.SIGTERM)"
    process = workers.start(*changed_worker("time.sleep(0.1)", step))
    assert process.wait(PATIENCE) == 0
    assert db.queue("queues/print").counts() == (0, 0, 0, 0)
    assert db.get_text("results/queues/print/flyer") == "done"


def test_the_worker_example_ends_if_its_embedded_store_is_gone(workers, tmp_path):
    with pykvd.open(tmp_path / "app.pykvd") as client:
        client.put("/shop/queues/print/flyer", "1")
        process = workers.start(*changed_worker("Client.from_env()", "pykvd.open('app.pykvd')"))
        workers.wait_for("attempt 1 at")
    (tmp_path / "app.pykvd").rename(tmp_path / "gone")
    workers.wait_for("PermanentlyUnavailable")
    assert process.wait(PATIENCE) == 1


def test_the_worker_example_records_why_a_job_failed_and_goes_on(db, workers):
    db.put("queues/print/bad", "many")
    db.put("queues/print/good", "1")
    workers.start(EXAMPLES / "worker.py")
    wait_until(lambda: db.get("results/queues/print/good"), "the next job", PATIENCE)
    assert db.get_text("errors/queues/print/bad").startswith("ValueError(")
    assert db.get("results/queues/print/bad") is None


@pytest.mark.parametrize(("pages", "outcome"), [("1", "results/"), ("many", "errors/")])
def test_the_worker_example_keeps_its_job_at_a_full_quota_and_retries_only_the_write(
    server, db, workers, pages, outcome
):
    db.put("queues/print/flyer", pages)
    with server.client() as client:
        client.quotas.set("/shop/", max_keys=1)
        wait_until(lambda: not client.quotas.list()[0].counting, "the quota", PATIENCE)
        stopped = workers.start(EXAMPLES / "worker.py")
        workers.wait_for("waiting for the store")
        stopped.send_signal(signal.SIGTERM)
        assert stopped.wait(PATIENCE) == 0

        process = workers.start(EXAMPLES / "worker.py")
        wait_until(lambda: process in workers.having_logged("waiting for"), "a wait", PATIENCE)
        assert db.queue("queues/print").counts().claimed == 1
        client.quotas.delete("/shop/")
    wait_until(lambda: db.get(f"{outcome}queues/print/flyer"), "the outcome", PATIENCE)
    assert db.get(f"{outcome}queues/print/flyer").lease
    assert workers.having_logged("attempt 1 at") == workers.having_logged("attempt ")
    assert workers.having_logged("attempt ") == [stopped, process]


def test_the_nightly_example_records_one_run_a_night_through_a_kill_and_an_outage(
    server, db, workers, tmp_path
):
    def begin(night):
        (tmp_path / "next").write_text(night)
        (tmp_path / "next").replace(tmp_path / "night")

    def wait_for_further_checks():
        revision = db.range("nightly/").revision
        # Each check takes and releases the lock.
        wait_until(lambda: db.range("nightly/").revision > revision + 20, "checks", PATIENCE)

    begin("2030-01-01")
    for _ in range(3):
        workers.start("-c", NIGHTLY)
    workers.wait_for("2030-01-01 is done")
    wait_for_further_checks()
    assert len(workers.having_logged("2030-01-01 begins")) == 1

    (busy := tmp_path / "busy").touch()
    begin("2030-01-02")
    (first,) = workers.wait_for("2030-01-02 begins")
    kill(first, db, "locks/nightly/")
    workers.wait_for("2030-01-02 begins", 2)
    # The second worker loses its lock, and goes on beside the third.
    db.delete(db.range("locks/nightly/", prefix=True, sort_by="create_revision")[0].key)
    workers.wait_for("2030-01-02 begins", 3)
    busy.unlink()
    workers.wait_for("2030-01-02 is done")

    failures = len(workers.wait_for("trying again later"))
    server.stop()
    begin("2030-01-03")
    workers.wait_for("trying again later", failures + 1)
    server.start()
    wait_until(lambda: db.get("reports/2030-01-03"), "the third night", PATIENCE)

    begin("2030-01-02")  # a clock that is behind
    wait_for_further_checks()
    assert [each.version for each in db.range("reports/", prefix=True)] == [1, 1, 1]
    assert db.get_text("nightly/last-run") == "2030-01-03"


@pytest.mark.parametrize(("now", "night"), [("02:59", "2030-01-01"), ("03:00", "2030-01-02")])
def test_the_night_of_the_nightly_example_begins_at_three(now, night):
    last_night = runpy.run_path(str(EXAMPLES / "nightly.py"))["last_night"]
    with time_machine.travel(f"2030-01-02T{now}+00:00", tick=False):
        assert last_night() == night
