"""Under eventlet, which removes `select.poll`, a call blocks only its greenlet."""

import subprocess
import sys

import pytest

from tests.harness.certificates import CertificateAuthority
from tests.integration.tls.processes import key_flags, secure

EVENTLET = """
import sys, warnings
sys.path.append(sys.prefix + "/apart")  # where the Makefile installs it
with warnings.catch_warnings(action="ignore"):  # it calls itself deprecated
    import eventlet
eventlet.monkey_patch()
"""
IMPORT = "import os, sys, pykvd.client; pykvd.Client, pykvd.client.TLS(ca=sys.argv[2]).context\n"
CONNECT = "db = pykvd.Client(sys.argv[1], tls=pykvd.client.TLS(ca=sys.argv[2]), timeout=40)\n"
FORK = """
db.get("k")
if child := os.fork():
    os._exit(bool(os.waitpid(child, 0)[1]))
"""
WORK = """
def job(number):
    db.put("large", bytes(1 << 20))
    with db.lock("lock", timeout=40):
        mirror.wait(db.put("m/k", str(number)), timeout=40)
        assert int(mirror["k"]) == number

with db, db.mirror("m/") as mirror, db.watch("done") as watch:
    db.delete("flag")
    waiting = eventlet.spawn(watch.get, 40)
    list(eventlet.GreenPool().imap(job, range(4)))
    db.put("done", "yes")
    assert waiting.wait().value == b"yes"
    assert db.get("flag") is None
    setting = eventlet.spawn(db.put, "flag", "set")
    while not db.get("flag"):
        pass
    setting.wait()
"""
ORDERS = {
    "first": EVENTLET + IMPORT + CONNECT,
    "after a fork": IMPORT + CONNECT + FORK + EVENTLET,
}


def run(program, *arguments):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program, *arguments]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr


@pytest.mark.parametrize("order", ORDERS)
def test_greenlets_share_a_client(order, tmp_path):
    ca = CertificateAuthority(tmp_path)
    with secure(*key_flags(ca.issue("server"))) as server:
        run(ORDERS[order] + WORK, server.url, ca.file)
