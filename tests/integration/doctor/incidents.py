"""Made-up scrapes of clusters: an incident for each alert, and healthy ones that look alike."""

from tests.integration.doctor.replay import MINUTES, NOW, parse, target
from tests.unit.doctor.cases import (
    COMMIT,
    DAY,
    ELECTED,
    FREE,
    MEMORY,
    SYNC,
    TRIP,
    WAITED,
    calls,
    histogram,
    late,
    prefix,
)

HEALTHY = """\
pykvd_version{version="1.0.0"} 1
etcd_server_id 1
etcd_server_has_leader 1
etcd_mvcc_db_total_size_in_use_in_bytes 1000
process_start_time_seconds -1
"""
DOWN = [None for _ in MINUTES]
NO_LEADER = "etcd_server_has_leader 0"
LEARNER = "etcd_server_is_learner 1"
ETCD = "etcd_server_id 9\netcd_server_has_leader 1"
REFUSING = calls(Unavailable=600)
#: The age of the last snapshot according to a leader that knows of none.
UNKNOWN_AGE = 1.8e9
NO_HANDOVERS = "pykvd_leader_handovers_seen_total 0"
ALARM = 'etcd_debugging_server_alarms{{alarm_type="{}",server_id="2"}} 1'
QUOTA = "etcd_server_quota_backend_bytes 100\netcd_mvcc_db_total_size_in_bytes "
REFUSED = 'pykvd_prefix_quota_exceeded_total{prefix="/a/"} 600\n'
SETTING = 'pykvd_setting_info{{flag="{}",value="{}"}} 1\n'
CERTIFICATE = 'pykvd_certificate_expiry_timestamp_seconds{flag="cert-file"} '
CLIENT = 'pykvd_client_certificate_expiry_timestamp_seconds{common_name="shop"} '
DESCRIPTORS = "process_open_fds 80\nprocess_max_fds 100"
HISTORY = """\
etcd_debugging_mvcc_current_revision 101000
etcd_debugging_mvcc_compact_revision 0
etcd_debugging_mvcc_keys_total 1
"""
ARCHIVING = """\
pykvd_backup_failures_total 0
pykvd_backup_interval_seconds 3600
pykvd_backup_allowed_age_seconds 10
pykvd_backup_restorable_age_seconds 1
pykvd_backup_snapshot_age_seconds 1
"""


def member(gauges="", counted=""):
    """A member that is healthy, except for these metrics."""
    return target(HEALTHY + gauges, counted)


def alone(gauges="", counted=""):
    return [member(gauges, counted)]


def one_of_three(gauges="", counted=""):
    return [member(), member(gauges, counted), member()]


def learner(*connected, number=4, voters=3):
    """A learner that names a leader; 1 or 0 for each connection to a peer."""
    peers = (each for each in range(1, len(connected) + 2) if each != number)
    links = (
        f'etcd_network_active_peers{{Local="{number}",Remote="{peer}"}} {is_up}'
        for peer, is_up in zip(peers, connected, strict=True)
    )
    return member("\n".join([LEARNER, f"pykvd_cluster_voters {voters}", *links]))


def stopping(scrapes):
    """The same member, which is down from the tenth minute on."""
    return scrapes[:10] + DOWN[10:]


def restarting(minutes, down=1):
    """A member that stops in each of these minutes, and starts again `down` minutes later."""
    scrapes = member()
    for stop in minutes:
        started = member(f"process_start_time_seconds {60 * (stop + down)}")
        scrapes[stop:] = DOWN[stop : stop + down] + started[stop + down :]
    return scrapes


def retried_during(stall):
    """A member with one write a minute, which is retried each second in the minutes of `stall`."""
    scrapes = member()
    for minute in MINUTES:
        refused = 60 * sum(each < minute for each in stall)
        scrapes[minute] |= parse(calls(OK=minute, Unavailable=refused))
    return scrapes


def of_release(version):
    return target(HEALTHY.replace("1.0.0", version))


def of_cluster(identity):
    return member(f'pykvd_cluster_info{{cluster_id="c",identity="{identity}"}} 1')


def snapshot_ages(ages):
    """A leader whose last snapshot has these ages, one for each minute."""
    pairs = zip(member(ARCHIVING), ages, strict=True)
    return [scrape | {"pykvd_backup_snapshot_age_seconds": age} for scrape, age in pairs]


def taking_turns(ages, minutes):
    """Three members that lead in turn, for some minutes each; only a leader reports the age."""
    leading = snapshot_ages(ages)
    following = member("pykvd_backup_failures_total 0\npykvd_backup_interval_seconds 3600")
    return [
        [(leading if minute // minutes % 3 == turn else following)[minute] for minute in MINUTES]
        for turn in range(3)
    ]


def require_auth(value, *, unfinished, revision):
    """The metrics that tell whether a member waits for its set-up."""
    state = f"pykvd_setup_unfinished {unfinished}\netcd_debugging_auth_revision {revision}\n"
    return state + SETTING.format("require-auth", value)


def refusing_until(minute, gauges=""):
    """A member that has these metrics and refuses all writes until a minute, and then gets none."""
    total = member(counted=REFUSING)[minute]
    return member(gauges, REFUSING)[:minute] + [total for _ in MINUTES[minute:]]


# An incident's name begins with the alert that the incident must raise.

#: Incidents for which a person must get up.
EMERGENCIES = {
    "AllMembersDown": [stopping(member())] * 3,
    "AllMembersDown of a single server": [stopping(member())],
    "NoLeader": [member(NO_LEADER)] * 3,
    "NoLeader at the last member": [member(NO_LEADER), DOWN, DOWN],
    "NoLeader beside a learner that remembers one": [member(NO_LEADER), DOWN, member(LEARNER)],
    "NoLeader with only a learner left": [DOWN, DOWN, DOWN, learner(0, 0, 0)],
    "NoLeader with only two learners left": [
        DOWN,
        *(learner(0, 1, number=number, voters=1) for number in (2, 3)),
    ],
    "SeveralClusters": [of_cluster("aa"), of_cluster("aa"), of_cluster("bb")],
    "Corrupt": alone(ALARM.format("CORRUPT")),
    "MembersDiffer": one_of_three(
        ALARM.format("CORRUPT"), 'pykvd_consistency_checks_total{outcome="different"} 1'
    ),
    "TableDiffers": one_of_three('pykvd_consistency_table_differs{To="3",table="users"} 1'),
    "StoreCorrupt": one_of_three("pykvd_store_corrupt 1"),
    "NoSpace": alone(ALARM.format("NOSPACE")),
    "QuotaFull": alone(QUOTA + "96"),
    "DiskHangs": alone('pykvd_disk_outstanding_write_seconds{file="log"} 6'),
    "DiskFull": alone(FREE.format("data", 1000)),
    "MemoryFull": alone(MEMORY + "95"),
    "CertificateExpired": alone(f"{CERTIFICATE}1"),
    "RevocationListUnusable": alone('pykvd_tls_reload_failed{flag="peer-crl-file"} 1'),
    "BackupOld": alone(ARCHIVING + "pykvd_backup_snapshot_age_seconds 7801"),
    "BackupOld for a week": [snapshot_ages(7 * DAY + 60 * minute for minute in MINUTES)],
    "BackupOld without any snapshot": [snapshot_ages(UNKNOWN_AGE for _ in MINUTES)],
    "BackupOld under changing leaders": taking_turns([7 * DAY for _ in MINUTES], minutes=40),
    "BackupOld with a failed scrape": [
        [None if n == 40 else each for n, each in enumerate(snapshot_ages([DAY] * len(MINUTES)))]
    ],
    **{
        f"WritesFail for {method} with {code}": alone(
            counted=calls(OK=40, **{code: 60}).replace("Put", method)
        )
        for method in ("Put", "Txn", "DeleteRange")
        for code in ("Unavailable", "Internal", "Unknown", "DataLoss")
    },
    "WritesFail at one member": one_of_three(counted=REFUSING),
    "WritesFail beside transactions that only read": alone(
        counted=REFUSING + calls(OK=9000).replace("Put", "Txn")
    ),
    "WritesFail after the set-up": alone(require_auth("true", unfinished=0, revision=5), REFUSING),
    "WritesFail before a set-up that is not required": alone(
        require_auth("false", unfinished=1, revision=1), REFUSING
    ),
}

#: Incidents that can wait for the morning.
CAN_WAIT = {
    "MemberDown": [member(), stopping(member()), member()],
    "MemberHasNoLeader at a learner": one_of_three(f"{NO_LEADER}\n{LEARNER}"),
    "MemberHasNoLeader": one_of_three(NO_LEADER),
    "ManyLeaderChanges": one_of_three(NO_HANDOVERS, f"{ELECTED} 2"),
    "JoinsOtherCluster": alone('pykvd_join_other_cluster{address="http://n3:2380"} 1'),
    "EvenVoters": [member("pykvd_cluster_voters 2")] * 2,
    "MemberLags": one_of_three(
        "etcd_server_proposals_committed_total 2000\netcd_server_proposals_applied_total 1000"
    ),
    "MixedReleases": [member(), of_release("1.1.0"), member()],
    "SettingsDiffer": [
        member(SETTING.format("backup-log", on)) for on in ("true", "true", "false")
    ],
    "KeysDiffer": one_of_three('pykvd_peer_key_differs{To="1",flag="auth-token"} 1'),
    "SetupUnfinished": alone("pykvd_setup_unfinished 1"),
    "V2Unprotected": alone("pykvd_v2_unprotected 1"),
    "NoSyncs": alone("pykvd_unsafe_no_fsync 1"),
    "ClockWrong": alone("pykvd_clock_seconds 11", "pykvd_clock_seconds 300"),
    "NotCompared": [member("pykvd_consistency_last_pass_timestamp_seconds 1")] * 3,
    "MemberNotCompared": one_of_three('pykvd_consistency_uncompared_seconds{To="3"} 600'),
    "NotScrubbed": alone("pykvd_scrub_last_pass_timestamp_seconds 1"),
    "QuotaLow": alone(QUOTA + "81"),
    "PrefixQuotaLow": alone(prefix(800)),
    "PrefixQuotaRefuses": alone(prefix(1000), REFUSED + calls(OK=600, ResourceExhausted=600)),
    "NotCompacted": alone(HISTORY + SETTING.format("auto-compaction-retention", "0")),
    "ManyFailedCalls": alone(counted=calls(OK=380, Unavailable=25)),
    "ManyFailedProposals": alone(counted="etcd_server_proposals_failed_total 1600"),
    "SlowDisk": alone(counted=histogram(SYNC, 60, 0.064)),
    "SlowSync": alone(counted=histogram(SYNC, 3, 0.512)),
    "SlowCommit": alone(counted=histogram(COMMIT, 3, 1.024)),
    "Uncommitted": alone(f"pykvd_backend_uncommitted_bytes {129 << 20}"),
    "SlowApplies": alone(counted="etcd_server_slow_apply_total 31"),
    "LoopLate": alone(counted=late(3, 1)),
    "LacksCpu": alone(counted=f"{WAITED} 76"),
    "Overloaded": alone(counted=f"pykvd_loop_cpu_seconds_total 200\n{WAITED} 11"),
    "PeerUnreachable": one_of_three('etcd_network_active_peers{Remote="3"} 0'),
    "PeerUnreachable from a learner that is cut off": [*[member()] * 3, learner(0, 0, 0)],
    "MemberDown for all but a learner that reaches a majority": [*[DOWN] * 3, learner(1, 1, 0)],
    "PeerSlow": one_of_three(counted=histogram(TRIP, 60, 0.2, 'To="1",')),
    "LogStalled": alone("pykvd_log_delay_seconds 6"),
    "FewDescriptors": alone(
        "pykvd_descriptors_used 71\npykvd_descriptors_budget 100\nprocess_max_fds 200"
    ),
    "FewDescriptors without a budget": alone(DESCRIPTORS),
    "DiskLow": alone(FREE.format("data", 200 << 20)),
    "MemoryLow": alone(MEMORY + "80"),
    "ClientCertificateExpires": alone(f"{CLIENT}{DAY}"),
    "CertificateExpires": alone(f"{CERTIFICATE}{DAY}"),
    "TlsReloadFailed": alone('pykvd_tls_reload_failed{flag="key-file"} 1'),
    "BackupLags": alone(ARCHIVING + "pykvd_backup_restorable_age_seconds 311"),
    "BackupFails": alone(ARCHIVING + "pykvd_backup_failing 1"),
    "BackupKeyMissing": alone(ARCHIVING + "pykvd_backup_key_missing 1"),
    "StoreBehindBackup": alone(ARCHIVING + "pykvd_backup_store_behind 1"),
    "BackupNotOnAll": one_of_three(ARCHIVING),
    "MemberHasNoLeader and refuses writes": one_of_three(NO_LEADER, REFUSING),
    "ManyFailedCalls that are fewer than half": alone(counted=calls(OK=60, Unavailable=40)),
    "ManyFailedCalls that only read": alone(counted=REFUSING.replace("Put", "Range")),
    "ManyFailedCalls of a tenant at its quota": alone(
        prefix(1000), REFUSED + calls(ResourceExhausted=600)
    ),
    "ManyFailedCalls before the set-up of a cluster made by hand": alone(
        require_auth("true", unfinished=0, revision=1), REFUSING
    ),
    "SetupUnfinished refuses writes": alone(
        require_auth("true", unfinished=1, revision=3), REFUSING
    ),
    "SetupUnfinished refuses writes, in a release that reports no --require-auth": alone(
        "pykvd_setup_unfinished 1", REFUSING
    ),
}

#: Emergencies that the doctor cannot judge, because it sees only the present of one cluster.
UNSEEN_EMERGENCIES = {
    "DiskFull that has stopped the members": [stopping(member(FREE.format("data", 1000)))] * 3,
    "AllMembersDown since before Prometheus began": [DOWN] * 3,
    "NoLeader beside an etcd": [member(NO_LEADER), DOWN, DOWN, target(ETCD)],
    "WritesFail once a minute": alone(counted=calls(Unavailable=5)),
}

#: Incidents that the doctor cannot judge either, and that can wait.
UNSEEN_CAN_WAIT = {
    "MemberRestarts": [restarting(MINUTES[1::2])],
    "MemberRestarts every ten minutes": [member(), restarting(MINUTES[5::10]), member()],
    "MemberDown of an etcd without a majority": [member(), target(NO_LEADER), DOWN],
    "MemberDown of an etcd before pykvd has started": [target(NO_LEADER), DOWN],
}

#: Incidents that could wait, and whose failed writes are still in the rules' window at their end.
OVER = {
    "SetupUnfinished is over": [refusing_until(50, require_auth("true", unfinished=1, revision=1))],
    "ManyFailedCalls of a client that retried during a stall": [retried_during(range(50, 53))],
    "MemberHasNoLeader is over": [member(), refusing_until(50, NO_LEADER)],
}

#: Healthy clusters, which must raise nothing at any time.
QUIET = {
    "a rolling restart": [restarting([minute], down=2) for minute in (60, 63, 66)],
    "four rolling restarts": [restarting(range(first, 66, 5)) for first in (46, 47, 48)],
    "a single server's restart": [restarting([60], down=2)],
    "a restart every quarter of an hour": [restarting(MINUTES[5::15])],
    "a few refused commands": alone(counted=calls(FailedPrecondition=2)),
    "a few failures among many calls": alone(counted=calls(OK=1000, Unavailable=25)),
    "the first day of a retention": alone(
        HISTORY + SETTING.format("auto-compaction-retention", "24h")
    ),
    "a week of a longer retention": alone(
        HISTORY
        + SETTING.format("auto-compaction-retention", "30d")
        + f"etcd_debugging_mvcc_compact_revision 1\nprocess_start_time_seconds {NOW - 8 * DAY}"
    ),
    "a member that does not report a setting": one_of_three(SETTING.format("backup-log", "true")),
    "a learner in a job of its own": [learner(1, 1, 1, number=1)],
    "learners in a job of their own": [learner(1, 1, 1, number=n, voters=1) for n in (1, 2, 3)],
    "backups": alone(ARCHIVING),
    "a slow first upload": [snapshot_ages(UNKNOWN_AGE if n < 55 else 3300 for n in MINUTES)],
    "a new leader that lists the archive": [
        snapshot_ages(UNKNOWN_AGE if minute % 20 == 1 else 1 for minute in MINUTES)
    ],
    "leaders that list the archive in turn": taking_turns(
        [UNKNOWN_AGE if minute % 8 == 0 else 1 for minute in MINUTES], minutes=8
    ),
    "a minute of refused writes": [refusing_until(1)],
    "a rare write that fails": alone(counted=calls(Unavailable=2)),
}

#: What must end an alert.
RESOLVED = {
    "MemberRestarts has ended": [restarting(MINUTES[1:50:2])],
    "DiskFull has got room before a stop": [
        member(FREE.format("data", 1000))[:5] + stopping(member(FREE.format("data", 1e10)))[5:]
    ],
}

#: An application in the same Prometheus, whose calls fail, and which restarts every minute.
SHOP = [target(DESCRIPTORS, calls(OK=10, Unavailable=99) + "process_start_time_seconds 300"), DOWN]
