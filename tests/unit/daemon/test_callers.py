"""Whom a daemon admits, and when it ends."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd import Config
from pykvd.daemon.callers import Arrival, Callers
from pykvd.daemon.changes import CLUSTER, PROTECTIONS
from pykvd.daemon.protocol import LINGER_S, Hello, Refused
from tests.harness.models import model_settings

#: With `leave_on_stop`, no caller can restart the daemon beside others.
SETTINGS = {"discovery_password": "secret", "leave_on_stop": True}
HELLOS = st.builds(
    Hello,
    st.sampled_from(["application", "tool", "observer"]),
    st.sampled_from(["1.2.0", "1.2.1", "1.3.0"]),
    st.sampled_from([None, SETTINGS, {}, {"discovery_password": "other secret"}]),
    step=st.just("open"),
    process=st.just(""),
)


@pytest.mark.slow
@model_settings(max_examples=1000)
@given(st.lists(HELLOS | st.integers(0, 3) | st.sampled_from([1.0, 2.0]), min_size=5))
def test_the_daemon_admits_compatible_clients_and_exits_only_when_none_is_attached(steps):
    """A step is an arrival, the departure of the nth user, or seconds that pass."""
    callers, present, now, used = Callers("1.2.0", SETTINGS, 0), [], 0, 0
    ending = awaited = False
    for caller, step in enumerate(steps):
        if isinstance(step, float):
            now += step
        elif isinstance(step, int):
            callers.leave(present.pop(step % len(present)) if present else -1, now)
        else:
            outcome = callers.arrive(caller, step)
            refusal = outcome.reason if isinstance(outcome, Refused) else ""
            release = step.release if step.role == "application" else "1.2.0"
            fits = step.settings in (None, SETTINGS) and release != "1.3.0"
            assert bool(refusal) == (bool(present) and not fits and step.role != "observer")
            assert "secret" not in refusal
            if step.role == "observer":
                awaited = True
            elif fits and not ending and (present or release == "1.2.0"):
                present.append(caller)
            elif not present:
                ending = True
            if not refusal:
                assert outcome is (Arrival.ADMITTED if caller in present else Arrival.AWAITS_END)
        callers.tick(now)
        used = now if present else used
        ending |= not present and (awaited or now - used >= LINGER_S)
        assert (callers.admitted, callers.ending) == (set(present), ending)


TLS = {"listen_client_urls": ["https://a:1"]}


@pytest.mark.parametrize(
    ("runs", "release", "wants", "step", "outcome"),
    [
        ({}, "1.2.0", {"a": 1}, "open", "restarts"),
        ({}, "1.2.1", None, "open", "restarts"),
        ({}, "1.10.0", None, "open", "restarts"),
        ({"peer_auto_tls": 1}, "1.2.0", {"peer_cert_file": "c"}, "open", "restarts"),
        ({"join": ["a"]}, "1.2.0", {"join": ["a", "b"]}, "open", "restarts"),
        ({}, "1.3.0", {"a": 1}, "return", "uses"),
        ({}, "1.1.0", {"a": 1}, "open", "uses"),
        ({}, "1.1.0", {"join": ["a"]}, "open", "to use it would leave the cluster"),
        ({"join": ["a"]}, "1.2.0", {}, "open", "would leave the cluster"),
        ({"leave_on_stop": 1}, "1.3.0", None, "open", "would leave the cluster"),
        ({"leave_on_stop": 1}, "1.2.1", None, "open", "uses"),
        ({"require_auth": 1}, "1.2.0", {}, "take over", "protection (require_auth)"),
        ({}, "1.2.0", {"unsafe_no_fsync": 1}, "open", "protection (unsafe_no_fsync)"),
        (TLS, "1.2.0", {"listen_client_urls": ["http://a:1"]}, "open", "protection"),
    ],
)
def test_daemon_admits_refuses_or_restarts_for_a_second_client_by_its_version_and_config(
    runs, release, wants, step, outcome
):
    callers = Callers("1.2.0", runs, 0)
    callers.adopt(1, Hello("application", "1.2.0", runs, "open", "process 1"))
    found = callers.arrive(2, Hello("application", release, wants, step))
    assert (callers.restarter == 2, 2 in callers.admitted) == (
        outcome == "restarts",
        outcome == "uses",
    )
    named = {"restarts": Arrival.RESTARTER, "uses": Arrival.ADMITTED}
    assert found is named[outcome] if outcome in named else outcome in found.reason


#: Written out, so that a name that leaves the daemon's tables is missed.
PROTECTING = """
    cert_file auto_tls trusted_ca_file client_cert_auth client_crl_file client_cert_allowed_hostname
    peer_cert_file peer_auto_tls peer_trusted_ca_file peer_client_cert_auth peer_crl_file
    peer_cert_allowed_cn peer_cert_allowed_hostname tls_min_version cipher_suites host_whitelist
    require_auth audit_log backup_to backup_key_file
"""
JOINING = "join initial_cluster discovery discovery_srv discovery_endpoints"
WEAKENING = "unsafe_no_fsync peer_skip_client_san_verification"
LISTENING = "listen_client_urls listen_client_http_urls listen_peer_urls listen_metrics_urls"
#: The safer settings, the other ones, and the loss.
LOSSES = [
    *(({x: "on"}, {}, f"drop protection ({x})") for x in PROTECTING.split()),
    *(({x: "on"}, {}, "leave the cluster") for x in JOINING.split()),
    *(({}, {x: True}, f"drop protection ({x})") for x in WEAKENING.split()),
    *(
        ({x: ["https://a:1"]}, {x: ["https://a:1", "http://a:2"]}, f"drop protection ({x})")
        for x in LISTENING.split()
    ),
]


def assert_refused(runs, user, caller, reason):
    callers = Callers("1.2.0", runs, 0)
    callers.adopt(1, user)
    assert reason in callers.arrive(2, caller).reason
    assert (callers.admitted, callers.restarter, callers.ending) == ({1}, None, False)


@pytest.mark.parametrize(("safer", "other", "loss"), LOSSES)
def test_a_client_is_refused_if_its_settings_would_weaken_another_clients_safety_options(
    safer, other, loss
):
    for runs, caller in [
        (safer, Hello("application", "1.2.0", other, "open")),
        (safer, Hello("application", "1.2.0", other, "take over")),
        (other, Hello("application", "1.1.0", safer, "open")),  # too old to restart it
    ]:
        assert_refused(runs, Hello("application", "1.2.0", runs, "open"), caller, f"would {loss}")


def test_a_daemon_restarted_with_a_new_config_exits_if_the_requesting_client_disconnects():
    callers = Callers("1.2.0", {"a": 1}, 0)
    callers.adopt(1, Hello("application", "1.2.0", {}, "open"))
    callers.adopt(2, Hello("application", "1.2.0", {"a": 1}, "take over"))
    callers.proposers = {2}
    callers.tick(0)
    assert not callers.ending
    callers.leave(2, 0)
    callers.tick(0)
    assert callers.ending


def test_only_one_of_several_newer_clients_at_a_time_is_told_to_restart_the_daemon():
    callers, new = Callers("1.2.0", {}, 0), Hello("application", "1.3.0", None, "open")
    callers.adopt(1, Hello("tool", "1.2.0"))
    assert [callers.arrive(each, new) for each in (2, 3)] == [Arrival.RESTARTER, Arrival.ASKS_AGAIN]
    callers.leave(2, 0)
    assert (callers.arrive(3, new), callers.admitted) == (Arrival.RESTARTER, {1})
    assert callers.arrive(4, new._replace(step="take over")) is Arrival.SUCCESSOR


def test_every_safety_option_that_the_daemon_protects_is_a_config_field_with_a_test_case():
    tried = {name for safer, other, _ in LOSSES for name in safer | other}
    assert {*CLUSTER, *PROTECTIONS} <= tried <= vars(Config()).keys()
