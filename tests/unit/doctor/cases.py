"""Made-up facts: members that have just crossed a threshold, by the finding that they cause."""

from dataclasses import replace

from pykvd.doctor.facts import Facts, MemberFacts
from pykvd.doctor.samples import Samples
from pykvd.doctor.verdict import judge
from pykvd.doctor.windows import Window
from pykvd.pb import rpc_pb2 as rpc

NOW = 2_000_000_000
DAY = 86400


def member(number, metrics="", *, host="127.0.0.1", learner=False, down=False, health=(), **status):
    urls = {"clientURLs": [f"http://{host}:2379"], "peerURLs": [f"https://{host}:2380"]}
    listed = rpc.Member(ID=number, name=f"n{number}", isLearner=learner, **urls)
    if down:
        return MemberFacts(listed, error="connection refused")
    said = rpc.StatusResponse(**{"leader": 1, "raftIndex": 5000, "raftAppliedIndex": 5000} | status)
    scraped = (NOW - 1, NOW) if metrics else None
    return MemberFacts(listed, said, Samples(metrics), dict(health), scraped=scraped)


def lately(number, counted, metrics="", seconds=300):
    """A member that has counted this in a window."""
    facts = member(number, f"pykvd_clock_seconds {NOW}\n{metrics}")
    return replace(facts, windows=[Window(seconds, Samples(counted))])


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


def prefix(size, keys=1, enforced=1):
    values = {"used_bytes": size, "max_bytes": 1000, "used_keys": keys, "max_keys": 10}
    values["enforced"] = enforced
    return "".join(f'pykvd_prefix_quota_{n}{{prefix="/a/"}} {v}\n' for n, v in values.items())


def late(slow, seconds):
    """100 timers, `slow` of them more than 0.1 s late, and `seconds` in all."""
    return f"{histogram(LAG, slow, 0.1024)}{LAG}_sum {seconds}\n{LAG}_count 100\n"


def calls(**codes):
    line = 'grpc_server_handled_total{{grpc_code="{}",grpc_method="Put"}} {}\n'
    return "".join(line.format(*each) for each in codes.items())


LAG = "pykvd_loop_lag_seconds"
WAITED = "pykvd_loop_cpu_wait_seconds_total"
ELECTED = "etcd_server_leader_changes_seen_total"
COMMIT = "etcd_disk_backend_commit_duration_seconds"
ARCHIVES = 'pykvd_version{version="0.3.0"} 1\netcd_server_id 1\npykvd_backup_failures_total 0\n'
AGE = ARCHIVES + "pykvd_backup_allowed_age_seconds 60\npykvd_backup_restorable_age_seconds "
SYNC = "etcd_disk_wal_fsync_duration_seconds"
TRIP = "etcd_network_peer_round_trip_time_seconds"
FREE = 'pykvd_disk_available_bytes{{flag="{}-dir"}} {}'
MEMORY = "pykvd_memory_usable_bytes 100\npykvd_memory_used_bytes "
CLIENT = 'pykvd_client_certificate_expiry_timestamp_seconds{common_name="shop"} '
NEEDED_CA = 'pykvd_needed_ca_expiry_timestamp_seconds{flag="trusted-ca-file",subject="CN=a"} '
BUNDLE = certificate(-1, "trusted-ca-file") + certificate(99, "trusted-ca-file")
SICK = {
    "critical certificates the certificate in --trusted-ca-file of n2 expired": member(
        2, f"{BUNDLE}{NEEDED_CA}{NOW - DAY}"
    ),
    "warning certificates n2 cannot load the changed --key-file": member(
        2, 'pykvd_tls_reload_failed{flag="key-file"} 1'
    ),
    "critical certificates n2 cannot load --peer-crl-file": member(
        2, 'pykvd_tls_reload_failed{flag="peer-crl-file"} 1'
    ),
    "warning drift n2 has loaded another key for --auth-token than n1, n3": member(
        2, "".join(f'pykvd_peer_key_differs{{To="{to}",flag="auth-token"}} 1\n' for to in "139")
    ),
    "warning space n2 has 268 MB free": member(2, FREE.format("data", 256 << 20), dbSize=1),
    "critical space n2 has 3.0 MB free on the disk of --wal": member(2, FREE.format("wal", 3e6)),
    "warning memory n2 uses 80 B": member(2, MEMORY + "80"),
    "critical memory n2 uses 95 B": member(2, MEMORY + "95"),
    "warning setup v2 auth is on and v3 auth is off": member(2, "pykvd_v2_unprotected 1"),
    "warning setup the set-up is not finished": member(2, "pykvd_setup_unfinished 1"),
    'warning certificates the certificate of the client "shop" expired 1d ago': member(
        2, f"{CLIENT}{NOW - DAY}"
    ),
    "warning leader n2 has no leader": member(2, leader=0),
    "warning leader n2 fails reads": member(2, health={"reason": "RANGE ERROR:timed out"}),
    "warning members n2 is down: connection refused": member(2, down=True),
    "critical alarms alarm NOSPACE": member(2, errors=["memberID:2 alarm:NOSPACE "]),
    "critical alarms alarm CORRUPT": member(2, health={"reason": "ALARM CORRUPT"}),
    "critical disks a write to the disk of n2 has hung for 7s": member(
        2, 'pykvd_disk_outstanding_write_seconds{file="log"} 7'
    ),
    "warning disks n2 has a slow disk": lately(2, histogram(SYNC, 3, 0.512)),
    "warning disks n2 has a slow disk: p50 of log syncs was above 32ms in the last 5m": lately(
        2, histogram(SYNC, 51, 0.032)
    ),
    "warning disks n2 has a slow disk: p99 of store commits": lately(
        2, histogram(COMMIT, 3, 1.024)
    ),
    "warning disks 134 MB of changes wait": member(2, "pykvd_backend_uncommitted_bytes 134217728"),
    "warning cpu n2 lacks CPU: it waited for one 25% of": lately(2, f"{WAITED} 75"),
    "warning cpu timers of n2 were over 102ms late in the last 5m: it lacks CPU": lately(
        2, f"{late(3, 1)}{WAITED} 0.5"
    ),
    "warning cpu timers of n2 were over 102ms late": lately(2, late(3, 1)),
    "warning load n2 is overloaded": lately(2, f"pykvd_loop_cpu_seconds_total 200\n{WAITED} 11"),
    "warning load n2 is over": member(2, "pykvd_proposals_waiting_bytes 1048576"),
    "warning requests 20 of 400 Put calls failed on n2": lately(2, calls(OK=380, Unavailable=20)),
    "warning requests 1500 writes failed": lately(2, "etcd_server_proposals_failed_total 1500"),
    "warning requests 30 requests took long": lately(2, "etcd_server_slow_apply_total 30"),
    "warning elections 4 elections in the last 15m": lately(2, f"{ELECTED} 4", seconds=900),
    "warning descriptors n2 has 70 of 100": member(2, "process_open_fds 70\nprocess_max_fds 100"),
    "warning descriptors n2 has 101 of 256": member(
        2, "pykvd_descriptors_used 101\npykvd_descriptors_budget 144\nprocess_max_fds 256"
    ),
    "warning clocks the time on n2 is 11s ahead": member(2, f"pykvd_clock_seconds {NOW + 11}"),
    "warning durability no syncs on n2": member(2, "pykvd_unsafe_no_fsync 1"),
    "critical integrity n2 has corrupt data": member(2, "pykvd_store_corrupt 1"),
    'critical integrity the table "leases" differs between n1 and n3': member(
        1,
        'pykvd_consistency_table_differs{To="2",table="leases"} 0\n'
        'pykvd_consistency_table_differs{To="3",table="leases"} 1',
    ),
    "warning integrity n2 has not checked its whole store for 1h": member(
        2, f"pykvd_scrub_last_pass_timestamp_seconds {NOW - 3601}"
    ),
    "warning backups the newest snapshot is 12m1s old": member(
        2, f"{AGE}1\npykvd_backup_interval_seconds 60\npykvd_backup_snapshot_age_seconds 721"
    ),
    'warning prefixes the quota of "/a/" has refused writes in the last 5m': lately(
        2, 'pykvd_prefix_quota_exceeded_total{prefix="/a/"} 1', prefix(1)
    ),
    "warning links slow link from n2 to n1": lately(2, histogram(TRIP, 60, 0.2, 'To="1",')),
    "warning clusters the --join of n2 reaches another cluster at http://n3:2380": member(
        2, 'pykvd_join_other_cluster{address="http://n3:2380"} 1'
    ),
    "warning links n2 cannot reach n3": member(2, 'etcd_network_active_peers{Remote="3"} 0'),
    "warning links n2 cannot reach n3: DNS fails": member(2, 'pykvd_peer_unresolved{To="3"} 1'),
    "warning logs log lines of n2 have waited for 5s": member(2, "pykvd_log_delay_seconds 5"),
    "warning logs n2 dropped 7 log lines": lately(2, "pykvd_log_dropped_lines_total 7"),
    "warning lag n2 lags by 1000 entries": member(2, raftAppliedIndex=4000),
    'warning prefixes the quota of "/a/" is full: bytes 990 B of 1.0 kB': member(2, prefix(990)),
    'warning prefixes the quota of "/a/" is nearly full: keys 8 of 10': member(2, prefix(1, 8)),
    "warning quota n2 has 200 B left": member(2, dbSize=800, dbSizeQuota=1000),
    "critical quota n2 has 0 B left": member(2, dbSize=1100, dbSizeQuota=1000),
    "warning compaction no compaction yet": member(2, history(100_000, 0)),
    "warning compaction no compaction for 8d": member(2, history(200_000, 5, days=8)),
    "warning backups the newest restorable backup is 6m1s old": member(2, AGE + "361"),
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
    member(2, f"{BUNDLE}{NEEDED_CA}{NOW + 99 * DAY}"),
    member(2, 'pykvd_tls_reload_failed{flag="key-file"} 0\npykvd_peer_key_differs{To="1"} 0'),
    member(2, FREE.format("wal", 256 << 20), dbSize=1),
    member(2, f"{MEMORY}79\n{CLIENT}{NOW + 14 * DAY}"),
    lately(2, f"{ELECTED} 9\npykvd_leader_handovers_seen_total 6"),
    lately(2, f"{ELECTED} 9", "etcd_server_is_learner 1"),
    lately(2, histogram(SYNC, 2, 0.512) + histogram(TRIP, 40, 0.2, 'To="1",')),
    lately(2, histogram(SYNC, 50, 0.032) + late(2, 1) + f"{WAITED} 74\n{ELECTED} 3"),
    lately(2, calls(OK=381, Unavailable=20) + "pykvd_loop_cpu_seconds_total 209"),
    lately(2, calls(NotFound=99, Unavailable=19) + "etcd_server_slow_apply_total 29"),
    # Only the window counts, not the time since the start.
    lately(2, "", histogram(SYNC, 100, 0.512) + late(100, 99) + f"{ELECTED} 9"),
    member(2, f"pykvd_clock_seconds {NOW - 11}\nprocess_open_fds 69\nprocess_max_fds 100"),
    member(2, raftAppliedIndex=4001, dbSize=799, dbSizeQuota=1000),
    member(2, history(99_999, 0) + AGE + "360"),
    member(2, history(900_000, 5, days=6)),
    member(
        2, certificate(15) + certificate(-1, "trusted-ca-file") + certificate(99, "trusted-ca-file")
    ),
    member(2, "garbage\netcd_server_quota_backend_bytes NaN\nx{ 1\n", host="[::1]"),
]
