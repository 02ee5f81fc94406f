"""The time of leases is counted across every stop."""

import signal
import socket
import time

import pytest

import pykvd
from tests.harness import free_port, wait_until
from tests.integration.daemon.processes import daemon, has_ended


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_ttl_expires_on_time_across_many_short_server_runs(path, number):
    config = pykvd.Config(listen_client_urls=f"http://127.0.0.1:{free_port()}")
    earliest = latest = None
    while True:
        opened = time.monotonic()
        with pykvd.open(path, config if number == signal.SIGTERM else None) as db:
            if not latest:
                earliest = time.monotonic() + 3
                db.put("token", "", ttl=3)
                latest = time.monotonic() + 3.01
            if not db.get("token"):
                break
            server = daemon(path)
        assert opened < latest
        server.send_signal(number)
        wait_until(lambda: has_ended(server), "the server's end")  # noqa: B023
    assert time.monotonic() >= earliest


def test_time_passed_across_a_failed_start_still_counts_against_a_ttl(path):
    with pykvd.open(path) as db:
        db.put("token", "", ttl=2)
    end = time.monotonic() + 2.01
    db.wait_stopped()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = pykvd.Config(listen_client_urls=f"http://127.0.0.1:{taken.getsockname()[1]}")
        with pytest.raises(pykvd.OpenError, match="address already in use"):
            pykvd.open(path, config)
    wait_until(lambda: time.monotonic() > end, "the ttl's end")
    with pykvd.open(path) as db:
        assert not db.get("token")
