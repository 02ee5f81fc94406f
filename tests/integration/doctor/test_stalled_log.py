"""A member whose log takes no lines serves, stops, and answers no change before its audit line."""

import socket
import subprocess
from contextlib import contextmanager

import pytest

from pykvd.client import Client
from pykvd.client.errors import EtcdError
from pykvd.doctor.samples import Samples
from tests.harness import PYKVD, running, wait_until
from tests.harness.pipe import Pipe
from tests.harness.ports import free_port
from tests.harness.server import Server
from tests.integration.doctor.visits import Doctor
from tests.integration.http.serving import get


@contextmanager
def stalled(home, *flags):
    server = Server(PYKVD, home)
    with Pipe(home / "pipe") as pipe, pipe.path.open("wb") as stderr:
        command = [*PYKVD.command, *server._addresses(), *flags]
        server.process = subprocess.Popen(command, stderr=stderr)
        try:
            with Client(server.endpoint, wait_for_server=True, timeout=30) as client:
                client.get("k")
                yield server, client, pipe
        finally:
            server.kill()


@pytest.mark.parametrize("flag", ["--workers=1", "--log-outputs={}/pipe"])
def test_a_member_with_a_blocked_log_output_starts_serves_and_stops(tmp_path, flag):
    with stalled(tmp_path, flag.format(tmp_path)) as (server, client, _):
        client.put("k", "v")
        assert server.stop() == 0


def test_no_write_is_acknowledged_before_its_audit_line_is_written(tmp_path):
    with stalled(tmp_path, "--audit-log=writes") as (server, client, pipe):
        pipe.read_until("ready to serve")
        client.put("first", "v")
        assert '"key":"first"' in pipe.read()
        pipe.fill()
        # With two endpoints it is repeated after a second, and that answer must wait too.
        with Client([server.endpoint, server.url]) as twice, pytest.raises(EtcdError):
            twice.put("held", "v", timeout=1.5)
        with pytest.raises(EtcdError):
            client.auth.add_role("late", timeout=1)
        assert client.get("held")
        Doctor(server).finds("logs", "have waited for")
        with pytest.raises(EtcdError, match="audit log of this member cannot be written") as no:
            client.put("refused", "v")
        assert not no.value.maybe_applied
        with running(PYKVD) as other, Client([server.endpoint, other.endpoint]) as both:
            both.put("refused", "v")
            both.put("refused", "v")
        assert not client.get("refused")
        pipe.read_until('"key":"held"')
        pipe.read_until('"name":"late"')
        Doctor(server).run("put again v")
        server.stop()
        assert "shutting down" in pipe.read()


@pytest.mark.long
@pytest.mark.parametrize("proxy", ["gateway", "grpc-proxy"])
def test_a_proxy_with_a_blocked_log_output_serves_and_stops(tmp_path, proxy):
    with running(PYKVD) as server, Pipe(tmp_path / "pipe") as pipe, pipe.path.open("wb") as stderr:
        address = f"127.0.0.1:{free_port()}"
        flags = [f"--endpoints={server.endpoint}", f"--listen-addr={address}"]
        with subprocess.Popen([*PYKVD.command, proxy, "start", *flags], stderr=stderr) as process:
            try:
                with Client(address, wait_for_server=True, timeout=30) as client:
                    client.put("k", "v")
                process.terminate()
                assert process.wait(30) == 0
            finally:
                process.kill()


@pytest.mark.long
def test_log_lines_dropped_by_a_worker_process_show_in_metrics_and_in_doctor(tmp_path):
    server, port = Server(PYKVD, tmp_path), free_port()
    urls = f"--listen-client-urls={server.url},https://127.0.0.1:{port}"
    server.flags = urls, "--auto-tls", "--workers=1", "--log-outputs=stderr,/dev/full"

    def all_counted():
        metrics = Samples(get(server.endpoint, "/metrics").body.decode())
        return metrics.value("pykvd_log_dropped_lines_total") == len(server.log(slowness=True))

    try:
        server.start()
        with socket.create_connection(("127.0.0.1", port)) as plain:
            plain.sendall(b"GET / HTTP/1.1\r\n\r\n")
            wait_until(lambda: "rejected connection" in server.log_text(), "the worker's line")
        wait_until(all_counted, "the count")
        Doctor(server).finds("logs", r"dropped \d+ log lines")
    finally:
        server.kill()
