"""`/doctor` tells of other members only after a login, and of clients only to root."""

import pytest

import pykvd
from pykvd.api.http import doctor
from tests.integration.doctor.visits import log_in, page


@pytest.mark.quick
def test_doctor_over_http_checks_members_only_after_login_and_client_load_only_for_root(
    monkeypatch,
):
    judged, judge = [], doctor.judge
    monkeypatch.setattr(doctor, "is_busy", lambda _: True)  # so that it samples the clients
    monkeypatch.setattr(doctor, "judge", lambda facts: judged.append(facts) or judge(facts))
    with pykvd.serve() as server, pykvd.Client(server.endpoint, timeout=60) as client:
        for name in ("root", "alice"):
            client.auth.add_user(name, "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        url = f"http://{server.endpoint}"
        for token in (log_in(url, "root", "secret"), log_in(url, "alice", "secret"), "wrong", None):
            page(url, token)
    seen = [(facts.listed, bool(facts.usage)) for facts in judged]
    assert seen == [(True, True), (True, False), (False, False), (False, False)]
