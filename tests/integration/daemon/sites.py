"""Web applications that use `pykvd.open`, under real application servers."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from tempfile import TemporaryFile
from urllib.request import urlopen

from tests.harness import free_port, wait_until
from tests.integration.daemon.processes import running


class Site:
    def __init__(self, process, port):
        self.process, self.port = process, port

    def get(self, _=None):
        with urlopen(f"http://127.0.0.1:{self.port}/", timeout=60) as answer:
            return json.load(answer)

    def burst(self):
        with ThreadPoolExecutor(6) as pool:
            return list(pool.map(self.get, range(12)))

    def wait_for(self, count, greeting="Hello", besides=(), nudge=lambda: None):
        """Returns `count` workers that have answered with this greeting."""
        workers = set()

        def enough():
            assert self.process.poll() is None
            nudge()
            # Django's reloader may end between the headers and a body of unknown length.
            with suppress(OSError, HTTPException, json.JSONDecodeError):
                workers.update(a["worker"] for a in self.burst() if a["greeting"] == greeting)
            return len(workers.difference(besides)) >= count

        wait_until(enough, f"{count} workers", timeout=120, pause=0.1)
        return workers

    def check_counter(self):
        visits = sorted(each["visits"] for each in self.burst())
        assert visits == list(range(visits[0], visits[0] + 12))


@contextmanager
def site(path, *command, stop=signal.SIGINT, warns=""):
    """Runs a web server beside `path`, stops it with a signal, and checks its output.

    `warns` is the text of a warning that the test causes.
    """
    port, log = free_port(), path.with_name("site.log")
    command = [str(word).replace("PORT", str(port)) for word in command]
    with log.open("w") as file, running(*command, cwd=path.parent, stdout=file, stderr=file) as one:
        try:
            yield Site(one, port)
            one.send_signal(stop)
            one.wait(60)
        finally:
            print(log.read_text())
    assert "Traceback" not in log.read_text()
    warnings = [line for line in log.read_text().splitlines() if "Warning: " in line]
    assert [line for line in warnings if not (warns and warns in line)] == []


def ask(web, method, page, headers=None):
    with closing(HTTPConnection("127.0.0.1", web.port, timeout=60)) as connection:
        connection.request(method, page, headers=headers or {})
        answer = connection.getresponse()
        return answer.status, answer.read().decode("latin-1")


def wait_for(web):
    def answers():
        assert web.process.poll() is None
        with suppress(ConnectionError):
            return ask(web, "GET", "/")

    wait_until(answers, "the site", timeout=120, pause=0.1)


@contextmanager
def without_warnings(*arguments, cwd, logs_failed_jobs=False):
    """Runs Python until the block ends; it may print no warning, and tracebacks only of jobs."""
    with TemporaryFile("w+") as log:
        with running(sys.executable, *arguments, cwd=cwd, stderr=log) as process:
            yield process
        log.seek(0)
        unwanted = ["Warning"] if logs_failed_jobs else ["Warning", "Traceback"]
        assert [line for line in log if any(word in line for word in unwanted)] == []
