"""The ways to run a member. Each yields a client and a function that says whether it has ended.

A start that fails, or waits for what only an operator can do, raises with the reason.
"""

import asyncio
import sys
import threading
from contextlib import contextmanager

import pykvd
from pykvd.client import Client
from tests.harness import free_port, stray, wait_until
from tests.integration.daemon.processes import daemon, has_ended, running


def _port():
    url = f"http://127.0.0.1:{free_port()}"
    return url, {"listen_client_urls": url, "advertise_client_urls": url}


def _remote(url):
    return Client([url], timeout=60, max_request_bytes=1 << 30)


@contextmanager
def command(path, options, _timeout=60):
    url, urls = _port()
    options = {"listen_peer_urls": _port()[0], "data_dir": path, **urls, **options}
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
    log, ready = path.with_name("log"), "ready to serve client requests"
    with log.open("w") as file, running(sys.executable, "-m", "pykvd", *flags, stderr=file) as it:

        def ended():
            return it.poll() is not None

        try:
            wait_until(
                lambda: ended() or ready in (text := log.read_text()) or "stays out" in text,
                "the start",
            )
            if ready not in log.read_text():
                raise RuntimeError(log.read_text())
            with _remote(url) as client:
                yield client, ended
        finally:
            it.terminate()
            it.wait(60)
            stray.check_output(log.read_text())


@contextmanager
def serve(path, options, timeout=60):
    config = pykvd.Config(**{"listen_peer_urls": (), **options})
    with pykvd.serve(config, data_dir=path, port=None, timeout=timeout) as it, it.client() as db:
        yield db, lambda: it.failure


@contextmanager
def server(path, options, timeout=60):
    url, urls = _port()
    config = pykvd.Config(**{"listen_peer_urls": (), **urls, **options})
    it, loop = pykvd.Server(config, data_dir=path, timeout=timeout), asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        asyncio.run_coroutine_threadsafe(it.start(), loop).result()
        with _remote(url) as client:
            yield client, lambda: it.failure
    finally:
        asyncio.run_coroutine_threadsafe(it.close(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@contextmanager
def open_(path, options, timeout=60):
    """The client is that of a script, which has no Config."""
    with (
        pykvd.open(path, pykvd.Config(**options), start_timeout=timeout),
        pykvd.open(path, timeout=60) as db,
    ):
        process = daemon(path)
        yield db, lambda: has_ended(process)
    db.wait_stopped()


ENTRANCES = {"command": command, "serve": serve, "Server": server, "open": open_}
