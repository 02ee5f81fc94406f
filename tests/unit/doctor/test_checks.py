"""The verdict on made-up facts: each check speaks from its threshold on, and not before."""

from dataclasses import replace

import pytest

from pykvd.doctor.findings import span
from pykvd.doctor.listeners import Listeners
from pykvd.doctor.windows import windows_of
from pykvd.pb import pykvd_pb2 as pb
from tests.unit.doctor.cases import (
    AGE,
    ARCHIVES,
    DAY,
    NOW,
    SICK,
    SYNC,
    TRIP,
    WAITED,
    WELL,
    histogram,
    late,
    lately,
    member,
    prefix,
    verdict,
)

ETCD_VERSION = 'etcd_server_version{server_version="3.5.0"} 1\n'
IF_IT_STAYS = "if the alarm does not end by itself within seconds, "


@pytest.mark.parametrize("expected", SICK)
def test_each_single_fault_yields_exactly_one_finding_with_advice(expected):
    found = verdict(member(1), SICK[expected], member(3))
    (finding,) = found["findings"]
    assert "{severity} {check} {text}".format(**finding).startswith(expected)
    assert finding["advice"]
    assert found["status"] == finding["severity"]


@pytest.mark.parametrize("second", WELL)
def test_metrics_just_below_the_warning_thresholds_give_status_ok(second):
    assert verdict(member(1), second, member(3), protected=False)["status"] == "ok"


@pytest.mark.parametrize(("voters", "down", "left"), [(1, 0, 0), (3, 0, 1), (4, 1, 0), (5, 0, 2)])
def test_only_voters_count_toward_the_number_of_tolerated_failures(voters, down, left):
    members = [member(n + 1, down=n >= voters - down) for n in range(voters)]
    assert verdict(*members, member(9, learner=True))["tolerates"] == left


@pytest.mark.parametrize(
    ("voters", "down", "headline"),
    [
        (1, 0, "leader: n1; 1/1 members up; no fault tolerance"),
        (5, 1, "leader: n1; 4/5 members up; tolerates 1 more failure"),
        (5, 0, "leader: n1; 5/5 members up; tolerates 2 more failures"),
        (3, 3, "the cluster cannot be reached"),
    ],
)
def test_the_headline_reflects_how_many_voters_are_down(voters, down, headline):
    members = [member(n + 1, down=n >= voters - down) for n in range(voters)]
    assert verdict(*members)["headline"] == headline


def test_a_learner_that_remembers_a_leader_does_not_hide_the_loss_of_the_majority():
    voters = member(1, leader=0), member(2, down=True), member(3, down=True)
    found = verdict(*voters, member(4, learner=True))
    assert (found["status"], found["headline"]) == ("critical", "no leader; 2/4 members up")
    assert not any("member remove" in each["advice"] for each in found["findings"])


def test_a_learner_is_believed_about_the_leader_if_no_voter_was_examined():
    assert verdict(member(4, "etcd_server_is_learner 1"), listed=False)["status"] == "ok"


@pytest.mark.parametrize("listed", [True, False])
def test_a_learner_that_reaches_no_voter_is_not_believed_about_the_leader(listed):
    cut_off = 'pykvd_cluster_voters 1\netcd_network_active_peers{Remote="1"} 0'
    found = verdict(member(1, down=True), member(2, cut_off, learner=True), listed=listed)
    assert (found["status"], found["headline"]) == ("critical", "no leader; 1/2 members up")
    assert not any("member remove" in each["advice"] for each in found["findings"])


def test_a_member_that_doctor_cannot_reach_counts_as_up_if_a_peer_is_connected_to_it():
    found = verdict(member(1, 'etcd_network_active_peers{Remote="2"} 1'), member(2, down=True))
    assert (found["summary"], found["complete"]) == ("n1 leads; 2 of 2 members are up", False)


def test_an_unreachable_member_with_only_a_unix_socket_gives_a_note_not_a_warning():
    other = member(2, down=True)
    other.member.clientURLs[:] = ["unix:///app.pykvd/daemon/socket"]
    found = verdict(member(1, 'etcd_network_active_peers{Remote="2"} 1'), other)
    assert [each["severity"] for each in found["findings"] if each["check"] == "members"] == [
        "note"
    ]


def test_doctor_reports_a_pinned_cluster_feature_level_as_a_note_and_keeps_status_ok():
    found = verdict(member(1, "pykvd_feature_level 4\npykvd_feature_level_held 1"))
    (note,) = (each for each in found["findings"] if each["check"] == "level")
    assert (found["status"], note["text"]) == ("ok", "the feature level is held at 4 by n1")


def test_members_running_different_releases_are_reported_with_their_versions():
    first, second = (member(n, f'pykvd_version{{version="0.{n}.0"}} 1') for n in (1, 2))
    text = verdict(first, second, member(3))["findings"][0]["text"]
    assert text == "mixed releases: pykvd 0.1.0 (n1), pykvd 0.2.0 (n2)"


@pytest.mark.parametrize(("protected", "status"), [(False, "warning"), (True, "ok"), (None, "ok")])
def test_missing_auth_is_reported_on_a_public_address(protected, status):
    assert verdict(member(1), protected=protected, urls=["https://0.0.0.0:1"])["status"] == status


def test_a_proxy_that_demands_certificates_protects_a_member_that_listens_on_loopback():
    behind = replace(member(1), listeners=Listeners(needs_login=False, needs_certificate=False))
    behind.member.clientURLs[:] = ["https://proxy:2379"]
    assert verdict(behind, protected=True)["status"] == "ok"


@pytest.mark.parametrize("report", [None, [], {"clients": "http://0.0.0.0:1"}])
def test_a_missing_or_malformed_report_of_listeners_names_no_url(report):
    assert Listeners.from_json(report) == Listeners()


def test_no_missing_backup_warning_is_given_if_an_old_member_lacks_backup_metrics():
    old = member(2, 'pykvd_version{version="0.3.0"} 1')
    assert verdict(member(1, ARCHIVES), old, member(3))["status"] == "ok"
    assert verdict(*(member(n, ARCHIVES) for n in (1, 2, 3)))["status"] == "warning"


def test_time_spans_are_formatted_in_short_units():
    assert list(map(span, (0.25, 59, 3601, 90000))) == ["250ms", "59s", "1h", "1d1h"]


@pytest.mark.parametrize("metrics", [prefix(799), prefix(5000, enforced=0)])
def test_a_prefix_quota_with_room_or_without_enforcement_is_not_reported(metrics):
    assert "/a/" not in str(verdict(member(1, metrics)))


def said(*members, **facts):
    """The findings that need action, as lines."""
    findings = verdict(*members, **facts)["findings"]
    return ["{check}: {text} -> {advice}".format(**each) for each in findings if each["advice"]]


@pytest.mark.parametrize(("alarm", "size"), [("NOSPACE", 100), ("NOSPACE", 1000), ("CORRUPT", 100)])
@pytest.mark.parametrize(
    ("metrics", "condition"),
    [
        (f'{ETCD_VERSION}pykvd_version{{version="0.3.0"}} 1', IF_IT_STAYS),
        (ETCD_VERSION, "to end the alarm, "),
        ("", IF_IT_STAYS),
    ],
    ids=["pykvd", "etcd", "unknown"],
)
def test_doctor_advises_alarm_disarm_always_on_etcd_but_on_pykvd_only_if_the_alarm_stays(
    alarm, size, metrics, condition
):
    alarmed = member(1, metrics, errors=[f"alarm:{alarm}"], dbSize=size, dbSizeQuota=1000)
    (line,) = (each for each in said(alarmed) if each.startswith("alarms"))
    assert line.endswith(f"; {condition}run `pykvctl alarm disarm`")


def test_doctor_computes_counter_increases_between_samples_even_across_a_counter_reset():
    short, long = windows_of([(60, "a 1\nb 9"), (0, "a 5\nb 2\nc 7"), (3, "a 4\nb 1\nc 7")])
    assert [short.total(name) for name in "abc"] == [1, 1, 0]
    assert ([long.total(name) for name in "abc"], long.seconds) == ([4, 2, 7], 60)


def test_slow_fsyncs_are_reported_if_recent_but_not_if_only_in_older_metrics():
    slow, fast = histogram(SYNC, 100, 0.128), histogram(SYNC, 1, 0.128)

    def judged(*counted):
        windows = [
            lately(1, text, seconds=s).windows[0]
            for s, text in zip((3, 300, 900), counted, strict=True)
        ]
        return said(replace(lately(1, ""), windows=windows))

    assert "in the last 3s" in judged(slow, fast, fast)[0]
    assert judged(fast, fast, slow) == []


@pytest.mark.parametrize(("trip", "checks"), [(0.2048, ["cpu"]), (0.8192, ["cpu", "links"])])
def test_doctor_reports_cpu_starvation_instead_of_the_slow_fsyncs_and_links_it_explains(
    trip, checks
):
    starved = lately(2, f"{histogram(SYNC, 60, 0.064)}{late(20, 5)}{WAITED} 200")
    found = said(lately(1, histogram(TRIP, 100, trip, 'To="2",')), starved, member(3))
    assert [line.partition(":")[0] for line in found] == checks


def test_a_hung_member_is_reported_as_frozen_and_counts_as_down_despite_connected_peers():
    frozen = replace(member(3, down=True), frozen=True)
    members = member(1, 'etcd_network_active_peers{Remote="3"} 1'), member(2), frozen
    (line,) = said(*members)
    assert line.startswith("members: n3 is frozen")
    assert verdict(*members)["tolerates"] == 0


@pytest.mark.parametrize(
    ("offsets", "text"),
    [
        ((0, -DAY, 0), "the clock of n2 is 1d behind the others'"),
        ((0, DAY, DAY), "the clock of n1 is 1d behind the others'"),
        ((DAY, DAY, DAY), "the time on n1, n2, n3 is 1d ahead of this machine's"),
    ],
)
def test_the_majority_of_members_decides_which_clock_is_reported_as_wrong(offsets, text):
    members = (member(n + 1, f"pykvd_clock_seconds {NOW + s}") for n, s in enumerate(offsets))
    (line,) = said(*(replace(each, scraped=(NOW, NOW)) for each in members))
    assert text in line


def test_members_sharing_a_cluster_id_but_not_a_cluster_identity_are_reported_as_split():
    def of(number, identity):
        return member(number, f'pykvd_cluster_info{{cluster_id="c",identity="{identity}"}} 1')

    (line,) = said(of(1, "aa"), of(2, "aa"), of(3, "bb"))
    assert "n1, n2 (identity aa); n3 (identity bb)" in line
    assert said(of(1, "aa"), of(2, ""), member(3)) == []


def test_for_an_even_voter_count_doctor_advises_promoting_a_learner_or_removing_a_dead_voter():
    assert "member promote 3`" in said(member(1), member(2), member(3, learner=True))[0]
    assert "member remove 3`" in said(member(1), member(2), member(3, down=True), member(4))[1]
    assert "2 voters" in said(member(1, "pykvd_cluster_voters 2"), listed=False)[0]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        ({"a:1": 0.6, "a:2": 0.1, "b:1": 0.1}, "the client a:1 causes 75%"),
        ({"a:1": 0.3, "a:2": 0.3, "b:1": 0.2}, "the client a causes 75%"),
        ({"a:1": 0.3, "b:1": 0.3, "c:1": 0.2}, "by no single client"),
        ({"a:1": 0.05}, "by no single client"),
    ],
)
def test_doctor_attributes_high_cpu_load_to_a_client_address_not_to_the_anonymous_user(
    seconds, text
):
    rows = [pb.Usage(name=name, time_us=int(each * 1e6)) for name, each in seconds.items()]
    usage = {"client": rows, "user": [pb.Usage(name="(no user)", time_us=800_000)]}
    (line,) = said(lately(1, "pykvd_loop_cpu_seconds_total 290"), usage=usage)
    assert text in line
    assert "user" not in line


def test_a_cluster_without_a_full_consistency_check_for_an_hour_is_reported():
    def passed(number, ago):
        return member(number, f"pykvd_consistency_last_pass_timestamp_seconds {NOW - ago}")

    assert "not compared in full for 1h" in said(passed(1, DAY), passed(2, 3601), passed(3, DAY))[0]
    assert said(passed(1, DAY), passed(2, 3599), passed(3, DAY)) == []


def test_a_member_left_out_of_consistency_checks_is_reported_after_ten_seconds():
    def said_after(seconds):
        leader = member(1, f'pykvd_consistency_uncompared_seconds{{To="3"}} {seconds}')
        return said(leader, member(2), member(3))

    assert said_after(9) == []
    assert "n3 has not been compared with the leader for 10m" in said_after(600)[0]


@pytest.mark.parametrize(("blamed", "advice"), [("3", "replace the member"), ("0", "blames none")])
def test_a_corrupt_alarm_advises_replacing_a_member_only_if_the_alarm_identifies_it(blamed, advice):
    alarm = f'etcd_debugging_server_alarms{{alarm_type="CORRUPT",server_id="{blamed}"}} 1'
    assert advice in said(member(1, alarm), member(2), member(3))[0]


def test_doctor_explains_that_a_member_does_not_vote_because_its_initial_data_differed():
    detail = "the initial members began with different data: this member with no data"
    waiting = member(3, leader=0, health={"detail": detail})
    leader = member(1, 'pykvd_consistency_uncompared_seconds{To="3"} 60')
    for others in ((leader, member(2)), (member(1, leader=0), member(2, leader=0))):
        (line,) = said(*others, waiting)
        assert f"n3 does not vote: {detail}" in line
        assert "force-new-cluster" not in line


def test_a_member_that_is_leader_of_another_cluster_counts_neither_as_leader_nor_as_up():
    def of(number, identity, **status):
        info = f'pykvd_cluster_info{{cluster_id="c",identity="{identity}"}} 1'
        return member(number, info, **status)

    found = verdict(of(1, "aa"), of(2, "aa"), of(3, "bb", leader=3, raftTerm=1000))
    assert found["summary"] == "n1 leads; 2 of 3 members are up; the cluster survives no failure"


def test_a_follower_whose_backup_failing_metric_is_set_is_reported():
    found = said(member(1, f"{AGE}1"), member(2, f"{ARCHIVES}pykvd_backup_failing 1"), member(3))
    assert [line.partition(" ->")[0] for line in found] == [
        "backups: n2 could not continue the backups: see its log"
    ]


@pytest.mark.parametrize(("fails", "text"), [(0, "no backup yet"), (1, "none is known: see its")])
def test_doctor_reports_that_no_backup_exists_instead_of_printing_a_backup_age(fails, text):
    leader = member(1, f"{AGE}1.8e9\npykvd_backup_failing {fails}")
    (line,) = said(leader, member(2, f"{ARCHIVES}pykvd_backup_failing 1"), member(3))
    assert text in line


def test_an_unreadable_metrics_endpoint_gives_a_note():
    (finding,) = verdict(replace(member(1), scraped=(NOW, NOW)))["findings"]
    assert (finding["severity"], "no /metrics" in finding["text"]) == ("note", True)


@pytest.mark.parametrize(
    ("size", "in_use", "is_compacting", "advice"),
    [
        (2048, 1700, 0, "free the unused space"),
        (2048, 2000, 0, "free the unused space"),
        (1700, 1700, 0, "there is room now"),
        (2000, 2000, 0, "there is room now"),
        (2048, 2047, 1, "a compaction is still freeing space"),
        (2048, 2047, 0, "live keys fill"),
    ],
)
def test_on_nospace_doctor_advises_deleting_keys_only_if_live_keys_fill_the_quota(
    size, in_use, is_compacting, advice
):
    metrics = f"pykvd_store_keys_with_history 0\npykvd_store_compacting {is_compacting}\n"
    sizes = {"dbSize": size << 20, "dbSizeInUse": in_use << 20, "dbSizeQuota": 2 << 30}
    found = verdict(member(1, metrics, errors=["alarm:NOSPACE"], **sizes))["findings"]
    given = {each["check"]: each["advice"] for each in found}
    assert given["alarms"].startswith(advice)
    assert "--auto-compaction-retention" in given["alarms"]
    assert ("delete" in given["alarms"]) == advice.startswith("live")
    assert size < 2048 or given["quota"].startswith(advice)


@pytest.mark.parametrize("compacted", [0, 7])
def test_after_a_compaction_defragmenting_is_advised_before_deleting_keys(compacted):
    metrics = f"pykvd_store_keys_with_history 0\netcd_debugging_mvcc_compact_revision {compacted}\n"
    sizes = dict.fromkeys(("dbSize", "dbSizeInUse", "dbSizeQuota"), 2 << 30)
    given = {e["check"]: e["advice"] for e in verdict(member(1, metrics, **sizes))["findings"]}
    assert ("defragment first" in given["quota"]) == bool(compacted)


@pytest.mark.parametrize(
    ("quota", "size", "in_use", "advice"),
    [
        (16, 15.1, 15.1, "drop all history"),
        (16, 15.1, 1.1, "free the unused space"),
        (16, 1.1, 1.1, "there is room now for writes below 16 MB"),
        (4, 3.1, 3.1, "drop all history"),
        (4, 3.1, 1.1, "free the unused space"),
        (2, 1.1, 1.1, "drop all history"),
        (100, 91, 91, "drop all history"),
        (0.4, 0.42, 0.36, "drop all history"),
    ],
)
def test_the_advice_for_nospace_depends_on_the_size_use_and_quota(quota, size, in_use, advice):
    sizes = {"dbSize": size, "dbSizeInUse": in_use, "dbSizeQuota": quota}
    full = member(1, errors=["alarm:NOSPACE"], **{k: int(v * 2**20) for k, v in sizes.items()})
    given = {each["check"]: each["advice"] for each in verdict(full)["findings"]}
    assert given["alarms"].startswith(advice)
