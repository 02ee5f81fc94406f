"""The programs in examples/; test_applications.py runs those with a web server."""

import shutil
import sys
from contextlib import ExitStack

import pykvd
from tests.harness import free_port
from tests.integration.daemon.processes import EXAMPLES, kill, output, running, wait_for_reason
from tests.integration.docs.test_samples import NO_ASYNCIO, PYTEST


def test_all_are_short_and_tested():
    lines = {each.stem: len(each.read_text().splitlines()) for each in EXAMPLES.glob("*.py")}
    assert lines.keys() == {
        "web",
        "shop",
        "reports",
        "job",
        "work_queue",
        "replicated",
        "test_partition",
    }
    assert max(lines.values()) < 60


def test_job(path):
    job = f"'{sys.executable}' '{EXAMPLES}/job.py' &"
    printed = output("sh", "-c", f"{job} {job} {job} wait", cwd=path.parent)
    assert printed == "".join(f"run {n} begins\nrun {n} is done\n" for n in (1, 2, 3))


def test_work_queue(path):
    printed = output(sys.executable, EXAMPLES / "work_queue.py", cwd=path.parent).splitlines()
    assert sorted(printed) == ["first sent welcome", "second sent invoice", "second sent reminder"]


def test_partition(tmp_path):
    shutil.copy(EXAMPLES / "test_partition.py", tmp_path)
    assert "3 passed" in output(sys.executable, *PYTEST, *NO_ASYNCIO, cwd=tmp_path)


def test_replicated_survives_and_replaces_a_lost_host(path):
    hosts = sorted(f"127.0.0.1:{free_port()}" for _ in range(3))
    with ExitStack() as stack:

        def start(host):
            (path / host).mkdir(parents=True)
            command = (sys.executable, EXAMPLES / "replicated.py", ",".join(hosts), host)
            return stack.enter_context(running(*command, cwd=path / host))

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


def test_a_host_says_for_whom_it_waits_and_starts_no_cluster_of_its_own(path):
    own, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    config = pykvd.Config(join=[own, other], listen_peer_urls=own)
    wait_for_reason(lambda: pykvd.open(path, config, start_timeout=2), other)
    kill(path)
    wait_for_reason(lambda: pykvd.open(path, start_timeout=2), other)
