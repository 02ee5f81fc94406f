"""Prometheus evaluates the alert rules: an emergency pages, and nothing else does."""

import shutil

import pytest

from tests.integration.doctor.incidents import (
    ARCHIVING,
    CAN_WAIT,
    DOWN,
    EMERGENCIES,
    OVER,
    QUIET,
    RESOLVED,
    SHOP,
    UNSEEN_CAN_WAIT,
    UNSEEN_EMERGENCIES,
    alone,
)
from tests.integration.doctor.replay import RULES, alerts, findings, summaries

pytestmark = [
    pytest.mark.skipif(not shutil.which("promtool"), reason="no promtool on the PATH"),
]

MUST_GET_UP = EMERGENCIES | UNSEEN_EMERGENCIES
MAY_SLEEP = CAN_WAIT | UNSEEN_CAN_WAIT
SEEN_BY_THE_DOCTOR = EMERGENCIES | CAN_WAIT
#: The doctor judges a moment, and so only warns of what these alerts page for.
CRITICAL_BY_DURATION = {"PykvdBackupOld", "PykvdWritesFail"}


@pytest.fixture(scope="module")
def replayed(tmp_path_factory):
    """One Prometheus watches all clusters, each as a job."""
    clusters = MUST_GET_UP | MAY_SLEEP | OVER | QUIET | RESOLVED
    jobs = {f"pykvd {name}": targets for name, targets in clusters.items()}
    jobs |= {"shop": SHOP, "store": CAN_WAIT["ManyFailedCalls"]}
    jobs |= {"kube-etcd": [DOWN], "etcd": EMERGENCIES["AllMembersDown"]}
    return alerts(jobs, tmp_path_factory.mktemp("replay"))


@pytest.fixture
def firing(replayed):
    return replayed[0]


@pytest.fixture
def ever_fired(replayed):
    return replayed[1]


def alert_of(incident):
    return f"Pykvd{incident.split()[0]}"


def critical(names):
    return {name for name in names if RULES[name]["labels"]["severity"] == "critical"}


def test_each_alert_rule_has_an_incident():
    assert set(map(alert_of, MUST_GET_UP | MAY_SLEEP)) == set(RULES)


@pytest.mark.parametrize("incident", MUST_GET_UP)
def test_an_emergency_raises_its_critical_alert(incident, firing):
    assert alert_of(incident) in critical(firing[f"pykvd {incident}"])


@pytest.mark.parametrize("incident", MAY_SLEEP)
def test_an_incident_that_can_wait_warns_and_never_pages(incident, firing, ever_fired):
    job = f"pykvd {incident}"
    assert alert_of(incident) in firing[job]
    assert critical(ever_fired[job]) == set()


@pytest.mark.parametrize("incident", OVER)
def test_the_end_of_an_incident_that_could_wait_does_not_page(incident, ever_fired):
    assert alert_of(incident) in ever_fired[f"pykvd {incident}"]
    assert critical(ever_fired[f"pykvd {incident}"]) == set()


@pytest.mark.parametrize("incident", SEEN_BY_THE_DOCTOR)
def test_the_check_that_an_alert_names_finds_its_incident(incident):
    alert = alert_of(incident)
    rule = RULES[alert]
    severity = "warning" if alert in CRITICAL_BY_DURATION else rule["labels"]["severity"]
    assert (rule["annotations"]["check"], severity) in findings(SEEN_BY_THE_DOCTOR[incident])


@pytest.mark.parametrize("incident", SEEN_BY_THE_DOCTOR)
def test_an_alert_pages_only_for_a_critical_finding_or_for_its_duration(incident, firing):
    names = critical(firing[f"pykvd {incident}"]) - CRITICAL_BY_DURATION
    paged = {RULES[name]["annotations"]["check"] for name in names}
    found = findings(SEEN_BY_THE_DOCTOR[incident])
    assert {check for check, severity in found if severity == "critical"} == paged


def test_a_job_that_is_not_named_for_pykvd_pages_when_down_only_if_it_has_run_pykvd(ever_fired):
    assert ever_fired["kube-etcd"] == {"PykvdMemberDown"}
    assert ever_fired["etcd"] == {"PykvdMemberDown", "PykvdAllMembersDown"}


def test_members_without_a_leader_are_not_told_that_an_etcd_has_one(ever_fired):
    assert "PykvdMemberHasNoLeader" not in ever_fired["pykvd NoLeader beside an etcd"]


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
