"""The examples as services: several processes, through kills, outages and a full store."""

import json
import os
import shutil
import signal
import subprocess
import sys
import warnings
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from types import SimpleNamespace

import pytest

import pykvd
from pykvd.client import errors
from tests.harness import free_port, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.cluster.cluster import QUICK, Cluster, Member, ending
from tests.integration.daemon.processes import BIN, EXAMPLES, kill, running
from tests.integration.daemon.sites import ask, site
from tests.integration.daemon.sites import wait_for as wait_for_site

PATIENCE = 120
QUOTA = 8 << 20


class Workers:
    """Processes of an example, each with its own log."""

    def __init__(self, url, folder, stack):
        self._folder = folder
        self._stack = stack
        self._logs = {}
        self._environment = os.environ | ({"PYKVD_URL": url} if url else {})

    def start(self, example, old="", new=""):
        """Run an example, in which a user has replaced `old` by `new`."""
        source = (EXAMPLES / example).read_text()
        assert old in source
        log = self._folder / f"{len(self._logs)}.log"
        options = {"cwd": self._folder, "env": self._environment, "stdout": subprocess.DEVNULL}
        with log.open("w") as stderr:
            command = sys.executable, "-W", "error", "-c", source.replace(old, new)
            process = self._stack.enter_context(running(*command, stderr=stderr, **options))
        self._logs[process] = log
        return process

    def times_logged(self, text):
        return sum(log.read_text().count(text) for log in self._logs.values())

    def wait_for(self, text, times=1):
        wait_until(lambda: self.times_logged(text) >= times, text, PATIENCE, pause=0.05)

    def wait_for_another(self, text):
        self.wait_for(text, self.times_logged(text) + 1)


@pytest.fixture
def db(tmp_path):
    with pykvd.open(tmp_path / "app.pykvd") as client:
        yield client


@pytest.fixture
def workers(tmp_path):
    with ExitStack() as stack:
        yield Workers("", tmp_path, stack)


def test_the_worker_example_goes_on_after_a_kill_and_a_bad_job_and_ends_at_sigterm(db, workers):
    jobs = db.queue("queues/print")
    first = jobs.put("20")
    killed = workers.start("worker.py")
    workers.wait_for(f"attempt 1 at {first.decode()}")
    killed.kill()
    jobs.put("many")
    other = workers.start("worker.py", "attempts=3", "attempts=3, retry_delay=0")
    assert jobs.result(first, PATIENCE) == "done"
    wait_until(lambda: jobs.counts() == (0, 0, 0, 1), "both jobs", PATIENCE, pause=0.1)
    (bad,) = jobs.failed()
    assert (bad.error.startswith("ValueError (the message"), bad.pid) == (True, other.pid)

    last = jobs.put("10")
    workers.wait_for(f"attempt 1 at {last.decode()}")
    other.send_signal(signal.SIGTERM)
    assert other.wait(PATIENCE) == 0
    assert jobs.result(last) == "done"


def test_a_job_of_the_worker_example_can_end_a_pool_of_forked_processes(db, workers):
    key = db.queue("queues/print").put("1")
    pool = """import multiprocessing, warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.apply(time.sleep, [0])
            pool.apply_async(time.sleep, [600])
            time.sleep(0.1)"""
    workers.start("worker.py", "time.sleep(0.1)", pool)
    assert db.queue("queues/print").result(key, PATIENCE) == "done"


def test_the_worker_example_ends_if_its_embedded_store_is_gone(workers, tmp_path):
    with pykvd.open(tmp_path / "app.pykvd") as client:
        client.queue("queues/print").put("1")
        process = workers.start("worker.py")
        workers.wait_for("attempt 1 at")
    (tmp_path / "app.pykvd").rename(tmp_path / "gone")
    workers.wait_for("PermanentlyUnavailable")
    assert process.wait(PATIENCE) == 1


LONG_AGO = '{"format": 1, "period": "2020-01-01T03:00:00+00:00"}'


def test_a_program_without_logging_still_sees_its_failed_runs(db, workers):
    db.put("schedules/report/last-run", LONG_AGO)
    workers.start("nightly.py", "logging.basicConfig(level=logging.INFO)", "del put")
    workers.wait_for("NameError")


def test_the_nightly_example_makes_the_report_that_it_has_missed(db, workers):
    db.put("schedules/report/last-run", LONG_AGO)
    for _ in range(2):
        workers.start("nightly.py")
    wait_until(
        lambda: "2020-01-01T" not in db.get_text("schedules/report/last-run"), "a run", PATIENCE
    )
    run = db.get_json("schedules/report/last-run")
    assert run["period"].endswith("T03:00:00+00:00")
    assert db.get(f"reports/{run['period']}").version == 1


class TlsMember(Member):
    """A member with a second client port, for TLS."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.tls_endpoint = f"127.0.0.1:{free_port()}"

    def _addresses(self):
        both = f"--listen-client-urls={self.url},https://{self.tls_endpoint}"
        return [both if "listen-client" in each else each for each in super()._addresses()]


class TlsCluster(Cluster):
    def make_member(self, name):
        return TlsMember(name, self.home / name, self.flags)


@contextmanager
def three_members(folder):
    authority = CertificateAuthority(folder)
    own, user = authority.issue("member"), authority.issue("shop")
    flags = [f"--cert-file={own.cert}", f"--key-file={own.key}", "--client-cert-auth"]
    flags += [f"--trusted-ca-file={authority.file}", f"--quota-backend-bytes={QUOTA}", *QUICK]
    with ending(cluster := TlsCluster(folder, "abc", flags)):
        cluster.start()
        hosts = ",".join(member.tls_endpoint for member in cluster)
        yield SimpleNamespace(
            url=f"pykvds://{hosts}?ca={authority.file}&cert={user.cert}&key={user.key}&",
            kill_leader=lambda: cluster.leader().kill(),
            stop=lambda: [member.kill() for member in cluster.running],
            resume=cluster.heal,
        )


@contextmanager
def one_directory(folder):
    path = folder / "store.pykvd"

    def send(number):
        os.kill(int((path / "daemon/pid").read_text()), number)

    with pykvd.open(path, pykvd.Config(quota_backend_bytes=QUOTA)):
        try:
            yield SimpleNamespace(
                url=f"file://{path}?",
                kill_leader=lambda: kill(path),
                stop=lambda: send(signal.SIGSTOP),
                resume=lambda: send(signal.SIGCONT),
            )
        finally:
            send(signal.SIGCONT)


def fill(db):
    for size in (100_000, 100):
        with suppress(errors.NoSpace):
            for number in count():
                db.put(f"ballast/{size}/{number}", bytes(size))


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("make_store", [one_directory, three_members])
def test_the_examples_outlast_a_killed_leader_an_outage_and_a_full_store(
    make_store, tmp_path, monkeypatch
):
    shutil.copy(EXAMPLES / "shop.py", tmp_path)
    with make_store(tmp_path) as store, ExitStack() as stack:
        url = f"{store.url}namespace=/shop/"
        db = stack.enter_context(pykvd.connect(f"{url}&timeout=60"))
        monkeypatch.setenv("PYKVD_URL", f"{url}&timeout=3")
        command = BIN / "uvicorn", "--port=PORT", "shop:app"
        web = stack.enter_context(site(tmp_path / "site", *command))
        workers = Workers(os.environ["PYKVD_URL"], tmp_path, stack)
        often = '__import__("datetime").timedelta(seconds=2)'
        services = [workers.start("worker.py") for _ in range(2)]
        services += [workers.start("nightly.py", '"0 3 * * *"', often) for _ in range(2)]
        wait_for_site(web)
        session = json.loads(ask(web, "POST", "/login/alice")[1])
        jobs = db.queue("queues/print")

        def begin_jobs():
            jobs.put_many(["10"] * 6)
            workers.wait_for_another("attempt 1 at")

        def check_services():
            wait_until(lambda: not any(jobs.counts()), "all jobs", PATIENCE, pause=0.2)
            workers.wait_for_another("is done")
            for closed, status in (("True", 503), ("false", 200)):
                db.put("settings/closed", closed)
                order = "POST", "/orders/tea", {"Session": session, "Idempotency-Key": "1"}
                wait_until(lambda: ask(web, *order)[0] == status, "the setting", pause=0.3)  # noqa: B023

        begin_jobs()
        store.kill_leader()
        check_services()

        begin_jobs()
        store.stop()
        workers.wait_for_another("the schedule 'schedules/report' is waiting for the store")
        workers.wait_for("the worker of 'queues/print' is waiting for the store")
        store.resume()
        check_services()

        jobs.put_many(["10"] * 6, delay=15)
        fill(db)
        workers.wait_for_another("space exceeded")
        db.compact(db.delete("ballast/", prefix=True).revision, physical=True)
        with warnings.catch_warnings(action="ignore"):  # that the other members are still full
            for endpoint in db.endpoints:
                db.maintenance.defragment(endpoint)
        check_services()

        assert db.count("queues/print#/result/", prefix=True) == 18
        assert [each.poll() for each in services] == [None] * 4
