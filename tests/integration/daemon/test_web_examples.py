"""The FastAPI and the Django example, under their servers."""

import json
import shutil
import signal
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.daemon.processes import BIN, EXAMPLES, running
from tests.integration.daemon.test_applications import site

pytestmark = pytest.mark.interop


def ask(web, method, page, headers=None):
    with closing(HTTPConnection("127.0.0.1", web.port, timeout=60)) as connection:
        connection.request(method, page, headers=headers or {})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def wait_for(web):
    def answers():
        assert web.process.poll() is None
        with suppress(ConnectionError):
            return ask(web, "GET", "/")

    wait_until(answers, "the site", timeout=120, pause=0.1)


def test_the_shop(path):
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

            def is_limited():
                return 429 in dict(pool.map(partial(order, bob), range(12)))

            wait_until(is_limited, "more requests in a second than are allowed")
        wait_until(lambda: order(bob, 1)[0] == 200, "the next second", pause=0.3)
        db.put("flags/closed", "yes")
        wait_until(lambda: order(alice, 2)[0] == 503, "the flag", pause=0.3)


class SlowApi(ThreadingHTTPServer):
    """Answers when `opened` is set; the report `flaky` fails twice."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.opened, self.calls = threading.Event(), defaultdict(list)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        calls = self.server.calls[self.path[1:]]
        calls.append(time.monotonic())
        self.server.opened.wait()
        self.send_response(503 if self.path == "/flaky" and len(calls) < 3 else 200)
        self.end_headers()
        self.wfile.write(b"done")


@contextmanager
def slow_api():
    with SlowApi() as api:
        threading.Thread(target=api.serve_forever).start()
        try:
            yield api
        finally:
            api.opened.set()
            api.shutdown()


def test_the_reports(path):
    shutil.copy(EXAMPLES / "reports.py", path.parent)
    command = BIN / "gunicorn", "-b", "127.0.0.1:PORT", "reports:application"
    with (
        site(path, *command, stop=signal.SIGTERM) as web,
        pykvd.open(path) as db,
        slow_api() as api,
        ExitStack() as workers,
    ):
        wait_for(web)
        names = ["flaky", "taken", "late", "unwanted"]
        for name in [*names, "late"]:
            assert ask(web, "POST", f"/reports/{name}") == (200, "waiting")
        assert db.queue("jobs").counts().waiting == 4
        for _ in range(3):
            worker = sys.executable, "reports.py", f"http://127.0.0.1:{api.server_port}"
            workers.enter_context(running(*worker, cwd=path.parent))
        wait_until(lambda: db.count("slow-api/", prefix=True) == 3, "three workers", timeout=120)
        wait_until(lambda: len(api.calls) >= 2, "two calls")
        for name in ("taken", "unwanted"):
            assert ask(web, "DELETE", f"/reports/{name}") == (200, "cancelled")
        assert len(api.calls) == 2
        api.opened.set()
        wait_until(lambda: not any(db.queue("jobs").counts()), "all jobs", timeout=120)
        results = [ask(web, "GET", f"/reports/{name}")[1] for name in names]
        assert results == ["done", "cancelled", "done", "cancelled"]
        assert "unwanted" not in api.calls
        first, second, third = api.calls["flaky"]
        assert (second - first >= 2, third - second >= 4) == (True, True)
