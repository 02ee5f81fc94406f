"""A store in which an older release has turned on only v2 auth serves on, and names the step."""

import pykvd
from pykvd.store.auth.v2_auth import V2_ENABLED
from tests.harness import PYKVD, running
from tests.integration.migration.v2_calls import call
from tests.integration.pykvctl.runner import run_cli


def test_it_serves_as_before_and_warns_until_v3_auth_is_on(tmp_path, monkeypatch):
    def ctl(*words):
        return run_cli([*words, f"--endpoints={server.endpoint}"], {})

    monkeypatch.chdir(tmp_path)
    with running(PYKVD, ["--enable-v2", "--bcrypt-cost=4"]) as server:
        call(server, "PUT", "auth/users/root", '{"user": "root", "password": "pw"}')
        assert "pykvctl auth init" in call(server, "PUT", "auth/enable")[1]["message"]
        with pykvd.Client(server.endpoint, timeout=60) as client:
            client.put(V2_ENABLED, "true")
        server.stop()
        server.start()
        assert "run `pykvctl auth init`" in server.log_text()
        assert "node" in call(server, "PUT", "keys/k?value=v", user="root:pw")[1]
        assert ctl("put", "k", "v")[2] == 0
        assert b"v2 auth is on and v3 auth is off" in ctl("doctor")[0]
        assert ctl("auth", "init")[2] == 0
        assert b"v2 auth is on" not in ctl("doctor")[0]
        assert "node" in call(server, "GET", "keys/k", user="root:pw")[1]
