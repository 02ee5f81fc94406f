"""The programs in examples/; test_applications.py runs those with a web server."""

import shutil
import subprocess
import sys
from contextlib import ExitStack, suppress

import pykvd
from tests.harness import free_port
from tests.integration.daemon.processes import EXAMPLES, kill, output, running, wait_for_reason
from tests.integration.daemon.sites import without_warnings
from tests.integration.docs.running import NO_ASYNCIO, PYTEST

#: The arguments of Python for job.py, whose work then lasts until its input ends.
HELD_JOB = (
    "-c",
    "import runpy, sys, time; time.sleep = lambda _: sys.stdin.read(); runpy.run_path(sys.argv[1])",
    EXAMPLES / "job.py",
)


def printed_by(*arguments, cwd):
    with without_warnings(*arguments, cwd=cwd) as process:
        printed, _ = process.communicate(timeout=60)
    assert process.returncode == 0
    return printed


def test_all_examples_are_known_to_the_tests_and_under_sixty_lines():
    lines = {each.stem: len(each.read_text().splitlines()) for each in EXAMPLES.glob("*.py")}
    assert lines.keys() == {
        "web",
        "shop",
        "live",
        "reports",
        "job",
        "nightly",
        "worker",
        "work_queue",
        "replicated",
        "test_partition",
    }
    assert max(lines.values()) < 60


def test_concurrent_runs_of_the_job_example_execute_one_after_another(path):
    job = f"'{sys.executable}' '{EXAMPLES}/job.py' 2>&1 &"
    printed = output("sh", "-c", f"{job} {job} {job} wait", cwd=path.parent)
    assert printed == "".join(f"run {n} begins\nrun {n} is done\n" for n in (1, 2, 3))


def test_the_job_example_runs_after_the_previous_lock_holder_was_killed(path):
    with without_warnings(*HELD_JOB, cwd=path.parent) as killed:
        assert killed.stdout.readline() == "run 1 begins\n"
    assert printed_by(*HELD_JOB, cwd=path.parent) == "run 1 begins\nrun 1 is done\n"


def test_job_example_writes_nothing_and_fails_if_its_lock_key_is_deleted_while_it_runs(path):
    with (
        pykvd.open(path) as db,
        running(sys.executable, *HELD_JOB, cwd=path.parent, stderr=subprocess.PIPE) as job,
    ):
        assert job.stdout.readline() == "run 1 begins\n"
        assert db.delete("locks/job/", prefix=True).deleted == 1
        printed, complaint = job.communicate(timeout=60)
        assert (printed, db.get("runs")) == ("", None)
        assert job.returncode == 1
        assert "LeaseLost: the lock" in complaint


def test_the_work_queue_example_processes_each_item_once(path):
    printed = printed_by(EXAMPLES / "work_queue.py", cwd=path.parent).splitlines()
    assert sorted(printed) == ["first sent welcome", "second sent invoice", "second sent reminder"]


def test_the_work_queue_example_exits_when_its_last_item_is_dead_lettered(path):
    with pykvd.open(path) as db:
        mails = db.queue("queues/mails")
        mails.put("poison")
        for _ in range(3):  # as three deaths do, this leaves the item for the next claim
            with suppress(KeyError), mails.claim(attempts=4):
                raise KeyError
        work = "import runpy, sys; runpy.run_path(sys.argv[1])['work']('last', None)"
        assert printed_by("-c", work, EXAMPLES / "work_queue.py", cwd=path.parent) == ""
        assert [each.value for each in mails.failed()] == [b"poison"]


def test_the_tests_of_the_partition_example_pass(tmp_path):
    shutil.copy(EXAMPLES / "test_partition.py", tmp_path)
    assert "3 passed in" in output(sys.executable, *PYTEST, *NO_ASYNCIO, cwd=tmp_path)


def test_the_replicated_example_survives_and_replaces_a_lost_host(path):
    hosts = sorted(f"127.0.0.1:{free_port()}" for _ in range(3))
    with ExitStack() as stack:

        def start(host):
            (path / host).mkdir(parents=True)
            command = (EXAMPLES / "replicated.py", ",".join(hosts), host)
            return stack.enter_context(without_warnings(*command, cwd=path / host))

        def sees(process, names):
            return f"running on {' '.join(names)}\n" in process.stdout

        first, second, third = map(start, hosts)
        assert all(sees(each, hosts) for each in (first, second, third))
        lost = path / hosts[0] / "app.pykvd"
        with pykvd.open(lost) as db:
            db.put("k", "v")
        first.kill()
        first.wait()
        kill(lost)
        shutil.rmtree(lost.parent)
        assert sees(second, hosts[1:])
        assert sees(start(hosts[0]), hosts)
        with pykvd.open(lost) as db:
            assert db.get_text("k") == "v"


def test_open_with_join_names_the_unreachable_peer_instead_of_bootstrapping_alone(path):
    own, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    config = pykvd.Config(join=[own, other], listen_peer_urls=own)
    wait_for_reason(lambda: pykvd.open(path, config, start_timeout=2), other)
    kill(path)
    wait_for_reason(lambda: pykvd.open(path, start_timeout=2), other)
