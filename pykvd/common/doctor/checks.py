"""The checks: each takes the facts and yields findings. Thresholds follow the alerting rules."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit

from pykvd.common.doctor.facts import Facts, MemberFacts
from pykvd.common.gotext.numbers import human_bytes

DAY_S = 86400
#: A write that is outstanding for this many seconds counts as hung.
HUNG_S = 5.0
#: Disk latency histograms, each with the p99 in seconds that counts as slow.
SLOW_DISK = (
    ("etcd_disk_wal_fsync_duration_seconds", "log syncs", 0.5),
    ("etcd_disk_backend_commit_duration_seconds", "store commits", 1.0),
)
#: The median round-trip time at which a link counts as slow: the default heartbeat interval.
SLOW_LINK_S = 0.1
#: Entries of the log that a member may be behind.
LAG = 1000
#: The fractions of the quota at which use is a warning, and at which it is critical.
FILLING, FULL = 0.8, 0.95
#: Revisions of history that call for a compaction, if there was none for a week.
HISTORY = 100_000
CERTIFICATE_WARNING_S = 14 * DAY_S
#: Seconds that a backup may be older than the options ask for.
BACKUP_GRACE_S = 300

ALARM_ADVICE = {
    "NOSPACE": "drop history with `pykvctl compaction REVISION`, free the space with "
    "`pykvctl defrag --cluster`, then `pykvctl alarm disarm`",
    "CORRUPT": "find the member that differs with `pykvctl endpoint hashkv --cluster`, replace it, "
    "then `pykvctl alarm disarm`",
}


class Severity(IntEnum):
    """How bad a finding is; a note needs no action."""

    OK = 0
    NOTE = 1
    WARNING = 2
    CRITICAL = 3


class Finding(NamedTuple):
    """The result of a check; commands in `advice` are in backticks."""

    severity: Severity
    text: str
    advice: str = ""


def span(seconds: float) -> str:
    """A time span in its two largest units."""
    if seconds < 1:
        return f"{max(seconds, 0) * 1000:.0f}ms"
    whole = int(seconds)
    parts = zip(
        (whole // DAY_S, whole // 3600 % 24, whole // 60 % 60, whole % 60), "dhms", strict=True
    )
    shown = [f"{count}{unit}" for count, unit in parts]
    first = next(at for at, text in enumerate(shown) if not text.startswith("0"))
    return "".join(text for text in shown[first : first + 2] if not text.startswith("0"))


def _names(members: Iterable[MemberFacts]) -> str:
    return ", ".join(each.name for each in members)


def leader(facts: Facts) -> Iterator[Finding]:
    """Whether there is a leader, and every member serves with it."""
    asked = facts.answering
    if not asked:
        advice = "check that the servers run, and `--endpoints` and the TLS flags"
        yield Finding(Severity.CRITICAL, "no member answers", advice)
        return
    lost = [each for each in asked if not each.has_leader]
    if len(lost) == len(asked):
        detail = "" if facts.listed else asked[0].health.get("detail")
        advice = (
            "start the missing members; if a majority is gone for good, restart one member with "
            "`--force-new-cluster`"
        )
        text = str(detail or "no leader: writes and linearizable reads fail")
        yield Finding(Severity.CRITICAL, text, advice)
        return
    for each in asked:
        reason = str(each.health.get("reason") or "")
        if not each.has_leader:
            yield Finding(Severity.WARNING, f"{each.name} has no leader", "check its peer network")
        elif reason.startswith("RANGE ERROR") and not each.member.isLearner:
            yield Finding(Severity.WARNING, f"{each.name} fails reads: {reason}", "read its log")


def members(facts: Facts) -> Iterator[Finding]:
    """Members that are down, and since when."""
    for each in facts.members:
        why = f": {each.error}" if each.error else ""
        if facts.is_up(each):
            if each.error:
                text = f"{each.name} is up for its peers but was not examined{why}"
                yield Finding(Severity.WARNING, text, "check its advertised URLs and the firewall")
            continue
        state = "is down" if each.member.clientURLs or not facts.listed else "was never started"
        if seconds := facts.seen(each, "pykvd_peer_unreachable_seconds", "To"):
            state += f" (unreachable for {span(max(seconds))})"
        advice = "start it"
        if any(other.has_leader for other in facts.answering):
            advice += f", or remove it: `pykvctl member remove {each.id}`"
        yield Finding(Severity.WARNING, f"{each.name} {state}{why}", advice)
    for endpoint, error in facts.silent.items():
        yield Finding(Severity.WARNING, f"no answer from the endpoint {endpoint}: {error}")
    if not facts.listed and facts.answering:
        text = f"only {_names(facts.answering)} could be examined: {facts.obstacle}"
        yield Finding(Severity.NOTE, text)


def alarms(facts: Facts) -> Iterator[Finding]:
    """Active alarms."""
    for name in sorted({name for each in facts.members for name in each.alarms}):
        advice = ALARM_ADVICE.get(name, "see `pykvctl alarm list`")
        yield Finding(Severity.CRITICAL, f"alarm {name} is active: writes are refused", advice)


def disks(facts: Facts) -> Iterator[Finding]:
    """Writes that hang now, and latencies since the member's start."""
    advice = "give it a faster disk, or one of its own"
    for each in facts.members:
        waiting = each.metrics.value("pykvd_disk_outstanding_write_seconds") or 0
        if waiting >= HUNG_S:
            text = f"a write to the disk of {each.name} has hung for {span(waiting)}"
            yield Finding(Severity.CRITICAL, text, "check that disk, or stop the member")
        for metric, what, limit in SLOW_DISK:
            p99 = each.metrics.quantile(metric, 0.99, at_least=20) or 0
            if p99 >= limit:
                text = f"{each.name} has a slow disk: p99 of {what} is above {span(p99)}"
                yield Finding(Severity.WARNING, text, advice)


def links(facts: Facts) -> Iterator[Finding]:
    """Slow round trips since the members' start, and broken links between running members."""
    metric = "etcd_network_peer_round_trip_time_seconds"
    for each in facts.members:
        active = each.metrics.each("etcd_network_active_peers")
        cut = {labels.get("Remote") for labels, connected in active if not connected}
        for other in facts.members:
            p50 = each.metrics.quantile(metric, 0.5, at_least=3, To=other.id) or 0
            if other.id in cut and facts.is_up(other):
                text = f"{each.name} cannot reach {other.name}"
                yield Finding(Severity.WARNING, text, "check the peer URLs and the firewall")
            elif p50 >= SLOW_LINK_S:
                text = f"slow link from {each.name} to {other.name}: p50 is above {span(p50)}"
                advice = "check the network, or raise `--heartbeat-interval`, `--election-timeout`"
                yield Finding(Severity.WARNING, text, advice)


def lag(facts: Facts) -> Iterator[Finding]:
    """Members that are behind."""
    newest = max((each.committed for each in facts.members), default=0)
    for each in facts.members:
        if each.applied and newest - each.applied >= LAG:
            text = f"{each.name} lags by {newest - each.applied} entries"
            yield Finding(Severity.WARNING, text, "see whether it catches up: `pykvctl top`")


def quota(facts: Facts) -> Iterator[Finding]:
    """Free space below the quota, on the member that has the least."""
    limited = [each for each in facts.members if each.quota]
    if not limited:
        return
    worst = max(limited, key=lambda each: each.size / each.quota)
    share = worst.size / worst.quota
    room = human_bytes(max(0, worst.quota - worst.size))
    text = f"{room} left below the quota of {human_bytes(worst.quota)} ({share:.0%} used)"
    if share < FILLING:
        yield Finding(Severity.OK, text)
        return
    advice = "`pykvctl defrag --cluster`"
    if worst.size_in_use / worst.quota >= FILLING:
        advice = f"`pykvctl compaction REVISION`, then {advice}; or raise `--quota-backend-bytes`"
    severity = Severity.CRITICAL if share >= FULL else Severity.WARNING
    yield Finding(severity, f"{worst.name} has {text}", advice)


def compaction(facts: Facts) -> Iterator[Finding]:
    """A long history that is not being compacted."""

    def highest(metric: str) -> int:
        name = f"etcd_debugging_mvcc_{metric}"
        return int(max((each.metrics.value(name) or 0 for each in facts.members), default=0))

    revision, compacted = highest("current_revision"), highest("compact_revision")
    if revision - compacted < max(HISTORY, 2 * highest("keys_total")):
        return
    # The time of the last compaction is lost in a restart.
    starts = (each.metrics.value("process_start_time_seconds") for each in facts.members)
    last = highest("db_compaction_last") or min(filter(None, starts), default=facts.now)
    if compacted > 0 and facts.now - last < 7 * DAY_S:
        return
    when = f"for {span(facts.now - last)}" if compacted > 0 else "yet"
    advice = (
        f"`pykvctl compaction {revision - HISTORY // 10}`, and start the members with "
        "`--auto-compaction-retention`"
    )
    text = f"no compaction {when}: {revision - max(compacted, 0)} revisions are kept"
    yield Finding(Severity.WARNING, text, advice)


def backups(facts: Facts) -> Iterator[Finding]:
    """The age of the newest restorable backup, from the member that archives."""
    scraped = [each for each in facts.members if each.metrics.value("etcd_server_id")]
    ours = [each for each in scraped if each.release.startswith("pykvd")]
    able = [each for each in ours if each.metrics.value("pykvd_backup_failures_total") is not None]
    if ours and not able:
        text = "the members make no backups"
        yield Finding(Severity.NOTE, text, "start them with `--backup-to`")
    ages = [(age, each) for each in able if (age := _backup_age(each)) is not None]
    if not ages:
        if able and len(ours) == len(facts.members):
            text = "no member is writing backups now"
            yield Finding(Severity.WARNING, text, "the leader must run with `--backup-to`")
        return
    age, member = min(ages, key=lambda pair: pair[0])
    state = member.health.get("backups")
    error = state.get("error") if isinstance(state, dict) else ""
    allowed = member.metrics.value("pykvd_backup_allowed_age_seconds") or 0
    advice = f"read the log of {member.name}; `pykvctl backup list` shows what can be restored"
    if error:
        yield Finding(Severity.WARNING, f"backups fail, {span(age)} are missing: {error}", advice)
    elif age > 2 * allowed + BACKUP_GRACE_S:
        yield Finding(Severity.WARNING, f"the newest restorable backup is {span(age)} old", advice)
    else:
        yield Finding(Severity.OK, f"the newest restorable backup is {span(age)} old")


def _backup_age(member: MemberFacts) -> float | None:
    age = member.metrics.value("pykvd_backup_restorable_age_seconds")
    return member.metrics.value("pykvd_backup_lag_seconds") if age is None else age  # 0.2.0


def certificates(facts: Facts) -> Iterator[Finding]:
    """Certificates that expire soon; in a CA bundle only the last one to expire counts."""
    ends: list[tuple[float, str]] = []
    for each in facts.members:
        files = defaultdict(list)
        for labels, end in each.metrics.each("pykvd_certificate_expiry_timestamp_seconds"):
            files[labels.get("flag", "").removeprefix("--")].append(end - facts.now)
        for flag, left in files.items():
            decisive = max(left) if "trusted-ca" in flag else min(left)
            ends.append((decisive, f"the certificate in --{flag} of {each.name}"))
    for at, (seconds, which) in enumerate(sorted(ends)):
        advice = "replace the file; it is read again without a restart"
        if seconds <= 0:
            yield Finding(Severity.CRITICAL, f"{which} expired {span(-seconds)} ago", advice)
        elif seconds < CERTIFICATE_WARNING_S:
            yield Finding(Severity.WARNING, f"{which} expires in {span(seconds)}", advice)
        elif at == 0:
            yield Finding(Severity.OK, f"the first certificate expires in {span(seconds)}")


def releases(facts: Facts) -> Iterator[Finding]:
    """Members of different releases."""
    running = defaultdict(list)
    for each in facts.members:
        if each.release:
            running[each.release].append(each)
    if len(running) > 1:
        groups = (f"{release} ({_names(them)})" for release, them in sorted(running.items()))
        text = f"mixed releases: {', '.join(groups)}"
        yield Finding(Severity.WARNING, text, "finish the upgrade, one member at a time")


def exposure(facts: Facts) -> Iterator[Finding]:
    """Auth or TLS off on an address that other machines can reach."""
    advertised = [url for each in facts.members for url in each.member.clientURLs]
    clients = [url for url in (*advertised, *facts.urls) if _is_public(url)]
    peers = [url for each in facts.members for url in each.member.peerURLs if _is_public(url)]
    if clients and facts.protected is False:
        text = f"auth is off: anyone who reaches {clients[0]} can read and write"
        yield Finding(Severity.WARNING, text, "`pykvctl user add root`, `pykvctl auth enable`")
    for urls, kind, flag in ((clients, "clients", ""), (peers, "peers", "peer-")):
        if plain := [url for url in urls if url.startswith("http://")]:
            advice = f"use https URLs, with `--{flag}cert-file` and `--{flag}key-file`"
            yield Finding(Severity.WARNING, f"TLS is off for {kind} at {plain[0]}", advice)


def _is_public(url: str) -> bool:
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    host = parts.hostname
    if not host or not parts.scheme.startswith("http") or f".{host}".endswith(".localhost"):
        return False
    try:
        return not ip_address(host).is_loopback
    except ValueError:
        return True


#: A check's function name is its name in machine-readable output.
CHECKS: tuple[Callable[[Facts], Iterator[Finding]], ...] = (
    *(leader, members, alarms, disks, links, lag, quota),
    *(compaction, backups, certificates, releases, exposure),
)
