"""The doctor's checks and the alert rules find the same troubles by the same metrics and limits."""

import re
from pathlib import Path

import pytest
import yaml

from pykvd.doctor.checks import CHECKS, clients, consensus, data, machines, settings
from pykvd.doctor.windows import COUNTED, ELECTION_WINDOWS, WINDOW_S
from tests.unit.doctor.cases import SICK

ROOT = Path(__file__).parents[3]
(GROUP,) = yaml.safe_load((ROOT / "deploy/prometheus/pykvd-alerts.yaml").read_text())["groups"]
RULES = {rule["alert"].removeprefix("Pykvd"): rule for rule in GROUP["rules"]}
NAMES = {check.__name__ for check in CHECKS}

#: Metrics that the doctor reads only for its texts and advice.
FOR_TEXTS = {
    "etcd_network_known_peers",
    "etcd_server_is_leader",
    "etcd_server_version",
    "pykvd_backup_lag_seconds",  # stands in for the restorable age of 0.2.0
    "pykvd_expelled_member",
    "pykvd_feature_level",
    "pykvd_feature_level_held",
    "pykvd_peer_unreachable_seconds",
    "pykvd_peer_unresolved",
    "pykvd_store_compacting",
    "pykvd_store_keys_with_history",
}
FOR_ALERTS = {
    "pykvd_consistency_checks_total",  # the doctor looks at the alarm that a difference raises
    "etcd_debugging_auth_revision",  # only keeps a member before its set-up from paging
}
#: The numbers in each rule's expression, but for 0 and 1.
LIMITS = {
    "MemberRestarts": [5],  # the doctor knows nothing of earlier processes
    "NoLeader": [2],
    "ManyLeaderChanges": [consensus.ELECTIONS],
    "EvenVoters": [2],
    "MemberLags": [consensus.LAG],
    "ClockWrong": [machines.CLOCK_S],
    "NotCompared": [data.PASS_S, data.PASS_BYTES],
    "MemberNotCompared": [data.UNCOMPARED_WARNING_S],
    "NotScrubbed": [data.PASS_S, data.PASS_BYTES],
    "QuotaLow": [data.FILLING],
    "QuotaFull": [data.FULL],
    "PrefixQuotaLow": [data.FILLING],
    "NotCompacted": [2, data.HISTORY, data.UNCOMPACTED_S],
    "ManyFailedCalls": [clients.FAILURES, clients.FAILING],
    "WritesFail": [3, 0.5],  # to the doctor these are failed calls like any other
    "ManyFailedProposals": [clients.FAILED_PROPOSALS],
    "SlowApplies": [clients.SLOW_APPLIES],
    "Overloaded": [clients.OVERLOADED, round(clients.OVERLOADED / 10, 9), clients.WAITING],
    "DiskHangs": [machines.HUNG_S],
    "LogStalled": [machines.HUNG_S],
    "SlowDisk": machines.SLOW_DISK[0][2:],
    "SlowSync": machines.SLOW_DISK[1][2:],
    "SlowCommit": machines.SLOW_DISK[2][2:],
    "Uncommitted": [machines.UNCOMMITTED],
    "LoopLate": [0.99, machines.LATE_S],
    "LacksCpu": [machines.CPU_WAIT],
    "PeerSlow": [0.5, machines.SLOW_LINK_S],
    "FewDescriptors": [machines.DESCRIPTORS],
    "CertificateExpires": [settings.CERTIFICATE_WARNING_S],
    "ClientCertificateExpires": [settings.CERTIFICATE_WARNING_S],
    "DiskLow": [machines.SPACE_LOW],
    "DiskFull": [machines.SPACE_FULL],
    "MemoryLow": [machines.MEMORY_LOW],
    "MemoryFull": [machines.MEMORY_FULL],
    "BackupOld": [2, data.SNAPSHOT_GRACE_S, 60],  # only the alert waits for 60 minutes
    "BackupLags": [data.BACKUP_GRACE_S],
}


def metrics_in(text):
    pattern = r"\b((?:etcd|grpc_server|pykvd|process)_[a-z_]*?[a-z])(?:_bucket|_sum|_count)?\b"
    return set(re.findall(pattern, text))


def test_doctor_checks_and_prometheus_alert_rules_cover_the_same_problems():
    # Metrics are open to all, so they do not tell that a cluster is unprotected. A held level is
    # only a note.
    alerted = {rule["annotations"]["check"] for rule in RULES.values()}
    assert alerted == NAMES - {"exposure", "level"}


def test_doctor_and_alert_rules_read_the_same_metrics():
    source = "".join(file.read_text() for file in (ROOT / "pykvd/doctor").rglob("*.py"))
    alerted = metrics_in(" ".join(rule["expr"] for rule in RULES.values()))
    assert metrics_in(source) - FOR_TEXTS == alerted - FOR_ALERTS


@pytest.mark.parametrize("name", RULES)
def test_doctor_and_alert_rules_have_the_same_thresholds_and_windows(name):
    expression = RULES[name]["expr"]
    numbers = set(map(float, re.findall(r"(?<![\w.])[\d.]+\d?(?![\w.*])", expression)))
    assert numbers - {0, 1} == set(LIMITS.get(name, ())) - {1}
    windows = ELECTION_WINDOWS if name in ("ManyLeaderChanges", "MemberRestarts") else 1
    assert {int(each) * 60 for each in re.findall(r"\[(\d+)m]", expression)} <= {windows * WINDOW_S}
    if "[" in expression:
        assert metrics_in(" ".join(re.findall(r"rate\([^()]*|increase\([^()]*", expression))) <= (
            COUNTED | FOR_ALERTS
        )


def test_doctor_and_alert_rules_count_the_same_codes_as_failures():
    assert f'"{"|".join(clients.SERVER_CODES)}"' in RULES["ManyFailedCalls"]["expr"]


def test_each_critical_doctor_finding_has_a_critical_prometheus_alert():
    critical = {case.split()[1] for case in SICK if case.startswith("critical")}
    alerted = (rule for rule in RULES.values() if rule["labels"]["severity"] == "critical")
    assert critical <= {rule["annotations"]["check"] for rule in alerted}


def test_the_guide_to_monitoring_lists_each_critical_alert_and_no_other():
    listed = re.findall(r"`Pykvd(\w+)`", (ROOT / "docs/monitoring.md").read_text())
    critical = {name for name, rule in RULES.items() if rule["labels"]["severity"] == "critical"}
    assert set(listed) == critical


def test_each_doctor_check_is_documented_and_has_an_integration_test():
    manual = (ROOT / "docs/doctor.md").read_text()
    assert set(re.findall(r"^\| `(\w+)` \|", manual, re.MULTILINE)) == NAMES
    tests = "".join(file.read_text() for file in (ROOT / "tests/integration/doctor").glob("*.py"))
    assert set(re.findall(r'(?:finds|notes)(?:\(|, )"(\w+)"', tests)) == NAMES
