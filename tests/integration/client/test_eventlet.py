"""Under eventlet, which removes `select.poll`, a call blocks only its greenlet."""

import pytest

from tests.harness.certificates import CertificateAuthority
from tests.integration.client.under_eventlet import EVENTLET, WORK, run
from tests.integration.tls.processes import key_flags, secure

IMPORT = "import os, sys, pykvd.client; pykvd.Client, pykvd.client.TLS(ca=sys.argv[2]).context\n"
CONNECT = "db = pykvd.Client(sys.argv[1], tls=pykvd.client.TLS(ca=sys.argv[2]), timeout=40)\n"
FORK = """
db.get("k")
if child := os.fork():
    os._exit(bool(os.waitpid(child, 0)[1]))
"""
ORDERS = {
    "first": EVENTLET + IMPORT + CONNECT,
    "after a fork": IMPORT + CONNECT + FORK + EVENTLET,
}


@pytest.mark.parametrize("order", ORDERS)
def test_eventlet_greenlets_can_use_one_client_concurrently(order, tmp_path):
    ca = CertificateAuthority(tmp_path)
    with secure(*key_flags(ca.issue("server"))) as server:
        run(ORDERS[order] + WORK, server.url, ca.file)
