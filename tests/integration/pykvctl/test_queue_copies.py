"""No job stays stuck in a store that `make-mirror` or `snapshot restore` has filled."""

from contextlib import contextmanager

import pytest

import pykvd
from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl.mirrors import Mirror
from tests.integration.pykvctl.past import Cli

DAY_S = 86_400


@pytest.fixture(scope="module")
def source():
    with running(PYKVD) as server:
        yield server


@contextmanager
def busy_queue(server):
    """Keep a running, a delayed and a ready job; yield the number of the queue's keys."""
    with pykvd.Client(server.endpoint, timeout=60) as client:
        queue = client.queue("mail")
        queue.clear()
        queue.put("running")
        with queue.claim(ttl=600):
            queue.put("delayed", delay=DAY_S)
            queue.put("ready", name="doc")
            yield count_keys(client)


def count_keys(client):
    return client.count("mail#/", prefix=True)


def work_off(client):
    seen = set()
    client.queue("mail").work(lambda job: seen.add((job.value, job.name, job.attempt)), burst=True)
    return seen


def test_a_mirror_frees_the_running_job_at_once_and_keeps_the_delay(source):
    with pykvd.serve() as copy, copy.client() as client:
        with busy_queue(source) as count, Mirror(source, [copy.endpoint]):
            wait_until(lambda: count_keys(client) == count, "the copy")
        assert work_off(client) == {(b"running", None, 2), (b"ready", b"doc", 1)}
        copy.advance(DAY_S)
        assert work_off(client) == {(b"delayed", None, 1)}
        assert count_keys(client) == 0


def test_a_restore_frees_the_running_job_with_its_lease_and_keeps_the_delay(source, tmp_path):
    with busy_queue(source):
        Cli(source)("snapshot", "save", f"{tmp_path}/saved.db")
    Cli(source)("snapshot", "restore", f"{tmp_path}/saved.db", f"--data-dir={tmp_path}/restored")
    with pykvd.serve(data_dir=tmp_path / "restored") as copy, copy.client() as client:
        assert work_off(client) == {(b"ready", b"doc", 1)}
        copy.advance(3600)
        assert work_off(client) == {(b"running", None, 2)}
        copy.advance(DAY_S)
        assert work_off(client) == {(b"delayed", None, 1)}
        assert count_keys(client) == 0
