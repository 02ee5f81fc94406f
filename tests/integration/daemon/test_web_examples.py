"""The FastAPI and the Django example, under their servers."""

import json
import shutil
import signal
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.daemon.processes import BIN, EXAMPLES, kill
from tests.integration.daemon.sites import ask, site, wait_for, without_warnings


def test_the_shop_example_handles_orders_sessions_and_flags_across_a_restart(path):
    shutil.copy(EXAMPLES / "shop.py", path.parent)
    with site(path, BIN / "uvicorn", "--port=PORT", "shop:app") as web, pykvd.open(path) as db:
        wait_for(web)

        def order(token, key):
            return ask(web, "POST", "/orders/tea", {"Session": token, "Idempotency-Key": str(key)})

        alice, bob = (json.loads(ask(web, "POST", f"/login/{name}")[1]) for name in ("a", "b"))
        db.touch(f"sessions/{alice}", 100)
        with ThreadPoolExecutor(4) as pool:
            answers = sorted(pool.map(partial(order, alice), [1] * 4))
            assert answers == [(200, '{"new":false}')] * 3 + [(200, '{"new":true}')]
            assert db.ttl(f"sessions/{alice}") > 100
            assert order("nobody", 1)[0] == 401
            assert ask(web, "POST", "/orders/tea")[0] == 422

            def is_limited():
                return 429 in dict(pool.map(partial(order, bob), range(12)))

            wait_until(is_limited, "more requests in a second than are allowed")
        wait_until(lambda: order(bob, 1)[0] == 200, "the next second", pause=0.3)
        kill(path)
        repeated = 200, '{"new":false}'
        wait_until(lambda: order(alice, 1) == repeated, "the store's restart", pause=0.3)
        db.existing_lease(db.get(f"sessions/{bob}").lease).revoke()
        assert order(bob, 2)[0] == 401
        db.put("settings/closed", "true")
        wait_until(lambda: order(alice, 2)[0] == 503, "the flag", pause=0.3)


BROKEN = {
    "big": b"HTTP/1.0 200 OK\r\n\r\n" + bytes(1_800_000),
    "huge": b"HTTP/1.0 200 OK\r\n\r\n" + bytes(5_000_000),
    "cut": b"HTTP/1.0 200 OK\r\nContent-Length: 100\r\n\r\nhalf",
    "silent": b"",
    "garbled": b"no HTTP\r\n",
    "misdirected": b"HTTP/1.0 302 Found\r\nLocation: http://[\r\n\r\n",
}


class SlowApi(ThreadingHTTPServer):
    """Answers when `opened` is set; the report `flaky` fails twice, the `BROKEN` ones always."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.opened, self.calls = threading.Event(), defaultdict(list)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        calls = self.server.calls[self.path[1:]]
        calls.append(time.monotonic())
        self.server.opened.wait()
        if self.path[1:] in BROKEN:
            self.wfile.write(BROKEN[self.path[1:]])
            return
        self.send_response(503 if self.path == "/flaky" and len(calls) < 3 else 200)
        self.end_headers()
        self.wfile.write(b"\xff" if self.path == "/binary" else b"done")


@contextmanager
def slow_api():
    with SlowApi() as api:
        threading.Thread(target=api.serve_forever).start()
        try:
            yield api
        finally:
            api.opened.set()
            api.shutdown()


@pytest.fixture
def reports(path):
    shutil.copy(EXAMPLES / "reports.py", path.parent)
    command = BIN / "gunicorn", "-b", "127.0.0.1:PORT", "reports:application"
    with site(path, *command, stop=signal.SIGTERM) as web:
        wait_for(web)
        yield web


def worker(path, api):
    url = f"http://127.0.0.1:{api.server_port}"
    return without_warnings("reports.py", url, cwd=path.parent, logs_failed_jobs=True)


def test_the_report_example_retries_failed_jobs_with_backoff_and_supports_cancelling(path, reports):
    with pykvd.open(path) as db, slow_api() as api, ExitStack() as workers:
        jobs, names = db.queue("queues/reports"), ["flaky", "running", "claimed", "queued", "late"]
        for name in [*names, "late"]:
            assert ask(reports, "POST", f"/reports/{name}") == (200, "waiting")
        assert jobs.counts().waiting == 5
        for _ in range(2):
            workers.enter_context(worker(path, api))
        wait_until(lambda: len(api.calls) == 2, "two calls", timeout=120)
        workers.enter_context(worker(path, api))
        wait_until(lambda: db.count("locks/slow-api/", prefix=True) == 3, "the third worker")
        for name in ("running", "claimed", "queued"):
            assert ask(reports, "DELETE", f"/reports/{name}") == (200, "cancelled")
        assert len(api.calls) == 2
        api.opened.set()
        wait_until(lambda: not any(jobs.counts()), "all jobs", timeout=120)
        results = [ask(reports, "GET", f"/reports/{name}")[1] for name in names]
        assert results == ["done", "cancelled", "cancelled", "cancelled", "done"]
        assert api.calls.keys() == {"flaky", "running", "late"}
        first, second, third = api.calls["flaky"]
        assert (second - first >= 2, third - second >= 4) == (True, True)
        assert ask(reports, "DELETE", "/reports/late") == (200, "done")
        assert ask(reports, "DELETE", "/reports/unknown")[0] == 404


def test_the_report_example_marks_a_job_failed_after_its_last_attempt_and_keeps_working(
    path, reports
):
    with pykvd.open(path) as db, slow_api() as api:
        jobs, names = db.queue("queues/reports"), ["deadly", *BROKEN]
        for name in [*names, "binary"]:
            ask(reports, "POST", f"/reports/{name}")
        for _ in range(4):  # the example's own attempts would pause for 30 s
            with suppress(KeyError), ExitStack() as claims:
                for _ in names:
                    claims.enter_context(jobs.claim(attempts=5))
                raise KeyError
        with worker(path, api):
            wait_until(lambda: "deadly" in api.calls, "the call in which its worker is killed")
        api.opened.set()
        with worker(path, api) as second:
            wait_until(
                lambda: second.poll() or not db.count("queues/reports#/job/", prefix=True),
                "all jobs",
            )
            assert second.poll() is None
        assert {ask(reports, "GET", f"/reports/{name}") for name in names} == {(200, "failed")}
        assert ask(reports, "GET", "/reports/binary") == (200, "\xff")


def test_the_report_example_shows_a_requeued_failed_job_as_waiting(path, reports):
    with pykvd.open(path) as db:
        jobs = db.queue("queues/reports")
        ask(reports, "POST", "/reports/march")
        with suppress(KeyError), jobs.claim(attempts=1):
            raise KeyError
        assert ask(reports, "GET", "/reports/march") == (200, "failed")
        jobs.put_back(*jobs.failed())
        assert ask(reports, "GET", "/reports/march") == (200, "waiting")
        assert ask(reports, "DELETE", "/reports/march") == (200, "cancelled")
