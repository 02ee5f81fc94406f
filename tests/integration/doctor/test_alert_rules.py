"""Prometheus evaluates the alert rules: they fire for incidents, and agree with the doctor."""

import shutil

import pytest

from tests.integration.doctor.incidents import (
    ARCHIVING,
    INCIDENTS,
    OF_THE_PAST,
    QUIET,
    RESOLVED,
    SHOP,
    alone,
)
from tests.integration.doctor.replay import RULES, alerts, findings, summaries

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(not shutil.which("promtool"), reason="no promtool on the PATH"),
]


@pytest.fixture(scope="module")
def replayed(tmp_path_factory):
    """One Prometheus watches all clusters, each as a job."""
    clusters = INCIDENTS | OF_THE_PAST | QUIET | RESOLVED
    jobs = {f"pykvd {name}": targets for name, targets in clusters.items()}
    jobs |= {"shop": SHOP, "store": INCIDENTS["ManyFailedCalls"]}
    return alerts(jobs, tmp_path_factory.mktemp("replay"))


@pytest.fixture
def firing(replayed):
    return replayed[0]


@pytest.fixture
def ever_fired(replayed):
    return replayed[1]


def alert_of(incident):
    return f"Pykvd{incident.split()[0]}"


def check_and_severity(alert):
    return RULES[alert]["annotations"]["check"], RULES[alert]["labels"]["severity"]


def critical(pairs):
    return {check for check, severity in pairs if severity == "critical"}


def test_each_alert_rule_has_an_incident():
    assert set(map(alert_of, INCIDENTS | OF_THE_PAST)) == set(RULES)


@pytest.mark.parametrize("incident", INCIDENTS)
def test_an_incident_raises_its_alert_and_a_finding_of_the_same_severity(incident, firing):
    raised = firing[f"pykvd {incident}"]
    found = findings(INCIDENTS[incident])
    assert alert_of(incident) in raised
    assert check_and_severity(alert_of(incident)) in found
    assert critical(map(check_and_severity, raised)) == critical(found)


@pytest.mark.parametrize("incident", OF_THE_PAST)
def test_an_alert_fires_for_what_happened_to_earlier_processes(incident, firing):
    assert alert_of(incident) in firing[f"pykvd {incident}"]


@pytest.mark.parametrize("cluster", QUIET)
def test_a_healthy_cluster_raises_no_alert_and_no_finding(cluster, ever_fired):
    assert ever_fired[f"pykvd {cluster}"] == set()
    assert findings(QUIET[cluster]) == set()


@pytest.mark.parametrize("incident", RESOLVED)
def test_an_alert_resolves_when_its_cause_is_gone(incident, firing, ever_fired):
    job = f"pykvd {incident}"
    assert alert_of(incident) in ever_fired[job] - firing[job]


def test_rules_tell_pykvd_from_other_services_by_its_metrics_and_not_by_the_job(ever_fired):
    assert ever_fired["shop"] == set()
    assert ever_fired["store"] == {"PykvdManyFailedCalls"}


@pytest.mark.parametrize(
    ("age", "words"), [(1.8e9, "n1 knows of no "), (9000, " is 2h 30m 0s old.")]
)
def test_backup_alerts_state_an_age_only_if_the_member_knows_it(age, words, tmp_path):
    ages = (f"pykvd_backup_{kind}_age_seconds {age}\n" for kind in ("snapshot", "restorable"))
    names = ["PykvdBackupOld", "PykvdBackupLags"]
    snapshot, moment = summaries(alone(ARCHIVING + "".join(ages)), names, tmp_path)
    assert words in snapshot
    assert words in moment
