"""Trouble that clients cause."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, running, wait_until
from tests.harness.methods import PUT, RANGE, TXN
from tests.integration.doctor.visits import Doctor, log_in, page, texts

pytestmark = pytest.mark.long

#: Much work for the server, and little for the client.
SORTED = rpc.RangeRequest(
    key=b"/", range_end=b"0", limit=1, sort_order="DESCEND", sort_target="VALUE"
)


@contextmanager
def greedy(server, token):
    over = Event()

    def ask(client):
        while not over.is_set():
            client.attempt(RANGE, SORTED, metadata=(("token", token),))

    with Client(server.endpoint) as client, ThreadPoolExecutor() as pool:
        askers = [pool.submit(ask, client) for _ in range(4)]
        try:
            yield
        finally:
            over.set()
        for each in askers:
            each.result()


@pytest.mark.needs_cpu
def test_doctor_names_an_overloading_client_only_to_root():
    with running(PYKVD, ["--bcrypt-cost=4"]) as server:
        with Client(server.endpoint) as client:
            for start in range(0, 5000, 100):
                puts = (rpc.PutRequest(key=b"/%d" % key) for key in range(start, start + 100))
                client.call(TXN, rpc.TxnRequest(success=[{"request_put": put} for put in puts]))
        for command in (
            *("user add root:secret", "user add batch:secret", "role add reader"),
            *("role grant-permission reader read / --prefix", "user grant-role batch reader"),
            "auth enable",
        ):
            Doctor(server).run(command)
        root, batch = (log_in(server.url, name, "secret") for name in ("root", "batch"))
        doctor = Doctor(server, flags=["--user=root:secret"])
        with greedy(server, batch):
            finding = doctor.finds("load", r"client 127.0.0.1:\d+ causes .* user batch causes")
            assert "slow that client down or stop it" in finding["advice"]
            wait_until(lambda: "user batch" in texts(page(server.url, root)), "the same verdict")
            assert "causes" not in texts(page(server.url, batch)) + texts(page(server.url))
            assert "as root" in Doctor(server).finds("load", "overloaded$")["advice"]
        doctor.is_content("load")


def test_doctor_reports_failing_requests_until_their_cause_is_fixed():
    with running(PYKVD) as server, Client(server.endpoint) as client:
        doctor = Doctor(server, meanwhile=lambda: [client.attempt(PUT, put) for _ in range(30)])
        put = rpc.PutRequest(key=b"/a/key", value=b"value")
        doctor.run("quota set /a/ --bytes=1")
        finding = doctor.finds("requests", "Put calls failed on .* most with ResourceExhausted")
        assert "mend the other findings" in finding["advice"]
        assert "quota set" in doctor.finds("prefixes", "refused")["advice"]
        doctor.run("quota set /a/ --bytes=1000")
        doctor.is_content("requests", "--window=1s")
