"""With auth on, only root learns quota prefixes and certificate names from the metrics."""

import json
import re
from urllib.request import Request, urlopen

import pytest

import pykvd
from pykvd.api.metrics import certificates
from pykvd.client import errors
from tests.harness import wait_until
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.pykvctl.runner import run_cli

PREFIX = 'tenants/"acme"/'
PAGES = ("/metrics", "/metrics/history", "/doctor")


def page(endpoint, path, token="", body=None):
    headers = {"Authorization": token} if token else {}
    with urlopen(Request(f"http://{endpoint}{path}", body, headers), timeout=60) as response:
        return response.read().decode()


def token_of(endpoint, name):
    login = json.dumps({"name": name, "password": "pw"}).encode()
    return json.loads(page(endpoint, "/v3/auth/authenticate", body=login))["token"]


def protect(client):
    client.quotas.set(PREFIX, max_keys=1)
    client.put(f"{PREFIX}a", "")
    with pytest.raises(errors.NoSpace):
        client.put(f"{PREFIX}b", "")
    for name in ("root", "tenant", "stranger"):
        client.auth.add_user(name, "pw")
        client.auth.add_role(name)
        client.auth.grant_role(name, name)
    client.auth.grant_permission("tenant", "read", PREFIX, prefix=True)
    client.auth.enable()


def codes_at(endpoint):
    return set(re.findall(r"code-\w+", page(endpoint, "/metrics")))


def test_others_get_codes_which_root_can_look_up(tmp_path, monkeypatch):
    def doctor(user, *flags):
        words = ["doctor", f"--endpoints={endpoint}", f"--user={user}:pw", *flags]
        return run_cli(words, {})[0].decode()

    monkeypatch.setattr(certificates, "expiries", lambda *_: {"acme-billing": 1.0})
    config = pykvd.Config(unsafe_no_fsync=True, bcrypt_cost=4)
    with pykvd.serve(config, data_dir=tmp_path, port=0) as server, server.client() as client:
        endpoint = server.endpoint
        client.quotas.set(PREFIX, max_keys=1)
        assert "tenants/" in page(endpoint, "/metrics")
        protect(client)
        for path in PAGES:
            assert "acme" in page(endpoint, path, token_of(endpoint, "root"))
            for token in ("", "forged.1", token_of(endpoint, "stranger")):
                assert "acme" not in page(endpoint, path, token)
        names = {doctor("root", "--look-up", code)[:5] for code in codes_at(endpoint)}
        assert names == {"tenan", "acme-"}
        assert {doctor("stranger", "--look-up", code) for code in codes_at(endpoint)} == {""}
        for user, sees in {"root": (True, True), "tenant": (True, False)}.items():
            told = doctor(user)
            assert ("tenants/" in told, "acme-billing" in told) == sees


def test_a_scrape_with_another_login_than_roots_is_not_logged_as_denied(tmp_path, caplog):
    config = pykvd.Config(unsafe_no_fsync=True, bcrypt_cost=4)
    with pykvd.serve(config, data_dir=tmp_path, port=0) as server, server.client() as client:
        protect(client)
        # A reverse proxy passes on the login that it has asked for itself.
        for token in (token_of(server.endpoint, "stranger"), "Basic YTpi"):
            assert "code-" in page(server.endpoint, "/metrics", token)
    assert "request denied" not in caplog.text


def test_a_code_is_the_same_on_all_members():
    with clustered(("n1", "n2"), (*QUICK, "--bcrypt-cost=4")) as cluster:
        cluster.start()
        with pykvd.Client(cluster["n1"].endpoint, timeout=60) as client:
            protect(client)
        wait_until(lambda: all(codes_at(each.endpoint) for each in cluster), "the codes")
        assert codes_at(cluster["n1"].endpoint) == codes_at(cluster["n2"].endpoint)
