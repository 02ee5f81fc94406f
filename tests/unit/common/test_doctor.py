"""The verdict on made-up facts: each check speaks from its threshold on, and not before."""

import pytest

from pykvd.common.doctor.checks import span
from pykvd.common.doctor.facts import Facts, MemberFacts
from pykvd.common.doctor.samples import Samples
from pykvd.common.doctor.verdict import judge
from pykvd.pb import rpc_pb2 as rpc

NOW = 2_000_000_000
DAY = 86400


def member(number, metrics="", *, host="127.0.0.1", learner=False, down=False, health=(), **status):
    urls = {"clientURLs": [f"http://{host}:2379"], "peerURLs": [f"https://{host}:2380"]}
    listed = rpc.Member(ID=number, name=f"n{number}", isLearner=learner, **urls)
    if down:
        return MemberFacts(listed, error="connection refused")
    said = rpc.StatusResponse(**{"leader": 1, "raftIndex": 5000, "raftAppliedIndex": 5000} | status)
    return MemberFacts(listed, said, Samples(metrics), dict(health))


def verdict(*members, **facts):
    return judge(Facts(members, NOW, **facts)).value()


def histogram(name, slow, bound, more=""):
    """100 observations, `slow` of them above `bound`."""
    counts = {bound: 100 - slow, "+Inf": 100}
    return "".join(f'{name}_bucket{{{more}le="{le}"}} {n}\n' for le, n in counts.items())


def certificate(days, flag="cert-file"):
    return f'pykvd_certificate_expiry_timestamp_seconds{{flag="{flag}"}} {NOW + days * DAY}\n'


def history(revision, compacted, days=0):
    values = {"current_revision": revision, "compact_revision": compacted}
    values["db_compaction_last"] = NOW - days * DAY
    return "".join(f"etcd_debugging_mvcc_{name} {value}\n" for name, value in values.items())


ARCHIVES = 'pykvd_version{version="0.3.0"} 1\netcd_server_id 1\npykvd_backup_failures_total 0\n'
AGE = ARCHIVES + "pykvd_backup_allowed_age_seconds 60\npykvd_backup_restorable_age_seconds "
SYNC = "etcd_disk_wal_fsync_duration_seconds"
TRIP = "etcd_network_peer_round_trip_time_seconds"
SICK = {
    "warning leader n2 has no leader": member(2, leader=0),
    "warning leader n2 fails reads": member(2, health={"reason": "RANGE ERROR:timed out"}),
    "warning members n2 is down: connection refused": member(2, down=True),
    "critical alarms alarm NOSPACE": member(2, errors=["memberID:2 alarm:NOSPACE "]),
    "critical alarms alarm CORRUPT": member(2, health={"reason": "ALARM CORRUPT"}),
    "critical disks a write to the disk of n2 has hung for 7s": member(
        2, 'pykvd_disk_outstanding_write_seconds{file="log"} 7'
    ),
    "warning disks n2 has a slow disk": member(2, histogram(SYNC, 2, 0.512)),
    "warning links slow link from n2 to n1": member(2, histogram(TRIP, 60, 0.2, 'To="1",')),
    "warning links n2 cannot reach n3": member(2, 'etcd_network_active_peers{Remote="3"} 0'),
    "warning lag n2 lags by 1000 entries": member(2, raftAppliedIndex=4000),
    "warning quota n2 has 200 B left": member(2, dbSize=800, dbSizeQuota=1000),
    "critical quota n2 has 0 B left": member(2, dbSize=1100, dbSizeQuota=1000),
    "warning compaction no compaction yet": member(2, history(100_000, 0)),
    "warning compaction no compaction for 8d": member(2, history(200_000, 5, days=8)),
    "warning backups the newest restorable backup is 7m1s old": member(2, AGE + "421"),
    "warning backups backups fail": member(2, AGE + "9", health={"backups": {"error": "403"}}),
    "warning certificates the certificate in --cert-file of n2 expires in 13d": member(
        2, certificate(13) + certificate(400)
    ),
    "critical certificates the certificate in --cert-file of n2 expired": member(
        2, certificate(-1)
    ),
    "warning exposure TLS is off for clients at http://10.0.0.2": member(2, host="10.0.0.2"),
}
WELL = [
    member(2, histogram(SYNC, 1, 0.512) + histogram(TRIP, 40, 0.2, 'To="1",')),
    member(2, raftAppliedIndex=4001, dbSize=799, dbSizeQuota=1000),
    member(2, history(99_999, 0) + AGE + "420"),
    member(2, history(900_000, 5, days=6)),
    member(
        2, certificate(15) + certificate(-1, "trusted-ca-file") + certificate(99, "trusted-ca-file")
    ),
    member(2, "garbage\netcd_server_quota_backend_bytes NaN\nx{ 1\n", host="[::1]"),
]


@pytest.mark.parametrize("expected", SICK)
def test_a_fault_is_the_only_finding(expected):
    found = verdict(member(1), SICK[expected], member(3))
    (finding,) = found["findings"]
    assert "{severity} {check} {text}".format(**finding).startswith(expected)
    assert finding["advice"]
    assert found["status"] == finding["severity"]


@pytest.mark.parametrize("second", WELL)
def test_below_the_thresholds_all_is_well(second):
    assert verdict(member(1), second, member(3), protected=False)["status"] == "ok"


@pytest.mark.parametrize(("voters", "down", "left"), [(1, 0, 0), (3, 0, 1), (4, 1, 0), (5, 0, 2)])
def test_only_voters_count_for_further_failures(voters, down, left):
    members = [member(n + 1, down=n >= voters - down) for n in range(voters)]
    assert verdict(*members, member(9, learner=True))["tolerates"] == left


def test_a_member_that_only_its_peers_reach_is_not_down():
    found = verdict(member(1, 'etcd_network_active_peers{Remote="2"} 1'), member(2, down=True))
    assert (found["summary"], found["complete"]) == ("n1 leads; 2 of 2 members are up", False)


def test_mixed_releases_are_named():
    first, second = (member(n, f'pykvd_version{{version="0.{n}.0"}} 1') for n in (1, 2))
    text = verdict(first, second)["findings"][0]["text"]
    assert text == "mixed releases: pykvd 0.1.0 (n1), pykvd 0.2.0 (n2)"


@pytest.mark.parametrize(("protected", "status"), [(False, "warning"), (True, "ok"), (None, "ok")])
def test_auth_matters_on_a_public_address(protected, status):
    assert verdict(member(1), protected=protected, urls=["https://0.0.0.0:1"])["status"] == status


def test_a_member_without_metrics_may_be_the_one_that_archives():
    old = member(2, 'pykvd_version{version="0.3.0"} 1')
    assert verdict(member(1, ARCHIVES), old)["status"] == "ok"
    assert verdict(member(1, ARCHIVES), member(2, ARCHIVES))["status"] == "warning"


def test_spans():
    assert list(map(span, (0.25, 59, 3601, 90000))) == ["250ms", "59s", "1h", "1d1h"]
