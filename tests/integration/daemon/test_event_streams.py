"""Server-sent events from FastAPI under uvicorn, for visitors that come and leave."""

import json
import shutil
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pykvd
from pykvd.client.wire.endpoint import Endpoint
from tests.harness import wait_until
from tests.integration.daemon.processes import BIN, EXAMPLES, kill
from tests.integration.daemon.sites import ask, site, wait_for

#: FastAPI leaves a blocking generator to the garbage collector when its visitor has gone.
BLOCKING = """
import gc, pykvd
from fastapi import FastAPI
from fastapi.responses import StreamingResponse

app, db = FastAPI(), pykvd.open("app.pykvd")
app.post("/collect")(lambda: gc.collect())

def stream():
    with db.watch("news/", prefix=True) as watch, db.lease(600):
        for event in watch:
            yield f"event: change\\nid: {event.revision}\\ndata: 0\\n\\n"

app.get("/events")(lambda: StreamingResponse(stream()))
"""


@contextmanager
def visit(web, last=None):
    """A function that reads the next message: its kind, id and data."""

    def read():
        lines = [response.readline().decode().partition(": ")[2] for _ in range(4)]
        return lines[0].strip(), int(lines[1]), json.loads(lines[2])

    with closing(HTTPConnection("127.0.0.1", web.port, timeout=60)) as connection:
        connection.request("GET", "/events", headers={"Last-Event-ID": last} if last else {})
        with connection.getresponse() as response:
            yield read


def watches(db):
    with closing(HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(Endpoint.parse(db.endpoints[0]).path)
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    return float(page.split("\netcd_debugging_mvcc_watcher_total ")[1].split()[0])


def test_the_server_sent_events_example_loses_no_event_and_leaks_no_watch(path):
    shutil.copy(EXAMPLES / "live.py", path.parent)
    command = BIN / "uvicorn", "--port=PORT", "--no-access-log", "live:app"
    with site(path, *command) as web, pykvd.open(path, timeout=60) as db:
        wait_for(web)

        def come_back(last):
            with visit(web, last) as read:
                return read()

        with visit(web) as staying, ThreadPoolExecutor(10) as pool:
            kind, last, data = staying()
            assert (kind, data) == ("state", {})
            for number in map(str, range(100)):
                if number == "50":
                    wait_until(lambda: watches(db) == 1, "the end of the earlier watches")
                visitors = pool.map(come_back, [last] * 20)
                if number == "50":
                    wait_until(lambda: watches(db) == 11, "the visitors' watches")
                    kill(path)
                db.put_many({"news/a": number, "news/b": number})
                last += 1
                expected = "change", last, {"a": number, "b": number}
                assert [staying(), *visitors] == [expected] * 21
            db.compact(db.delete("news/a").revision)
            assert staying() == ("change", last + 1, {"a": None})
        assert come_back(2) == come_back(10**6) == ("state", last + 1, {"b": "99"})
        wait_until(lambda: watches(db) == 0, "the end of all watches")


def test_sync_watch_generators_dropped_by_a_web_framework_free_their_watches_and_leases(path):
    (path.parent / "blocking.py").write_text(BLOCKING)
    command = BIN / "uvicorn", "--port=PORT", "--no-access-log", "blocking:app"
    with site(path, *command) as web, pykvd.open(path) as db, ThreadPoolExecutor(9) as pool:
        wait_for(web)
        stop = threading.Event()

        def write():
            while not stop.wait(0.02):
                db.put("news/a", "")

        def come(_):
            with visit(web) as read:
                return read()[0]

        pool.submit(write)
        try:
            assert set(pool.map(come, range(300))) == {"change"}
            wait_until(
                lambda: ask(web, "POST", "/collect") and not (watches(db) or db.leases()),
                "the end of all watches and leases",
            )
        finally:
            stop.set()
