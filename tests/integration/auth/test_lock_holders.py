"""A holder that may no longer read its key cannot notice a deletion, so it gives the lock up."""

import subprocess

import pytest

import pykvd
from tests.harness import Forked, wait_until
from tests.integration.auth.accounts import ANN, ANN_PASSWORD, OWN, OWN_END, READWRITE, WRITE, grant


@pytest.fixture
def revoke_reading(guarded):
    grant(guarded.client, "app", READWRITE, OWN, OWN_END, guarded.root)
    return lambda: grant(guarded.client, "app", WRITE, OWN, OWN_END, guarded.root)


def test_a_client_loses_its_lock_when_its_read_permission_is_revoked(
    guarded, revoke_reading, caplog
):
    with pykvd.Client(guarded.server.endpoint, user=ANN, password=ANN_PASSWORD) as ann:
        lock = ann.lock("app/program")
        lock.acquire()
        revoke_reading()
        wait_until(lambda: not lock.locked, "the loss of the lock")
        assert "may not read" in caplog.text


def test_pykvctl_lock_fails_when_its_read_permission_is_revoked(guarded, revoke_reading, tmp_path):
    login = f"--endpoints={guarded.server.endpoint}", f"--user={ANN}:{ANN_PASSWORD}"
    with (tmp_path / "out").open("wb") as out:
        words = [*login, "lock", "app/command"]
        process = Forked("pykvctl", words, stdout=out.fileno(), stderr=subprocess.PIPE)
    try:
        wait_until((tmp_path / "out").read_bytes, "the lock")
        revoke_reading()
        assert b"Error: " in process.communicate(60)[1]
    finally:
        process.kill()
        process.wait()
