"""Checks of the stored data: whether there is room, it is intact, and it can be restored."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import product
from math import inf

from pykvd.common.etcd.quota import FULL, ROOM, writable_size
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.private_labels import prefix_of
from pykvd.doctor.checks.machines import CLOCK_S
from pykvd.doctor.facts import Facts, MemberFacts
from pykvd.doctor.findings import DAY_S, Finding, Severity, lately, names, span

#: The doctor warns once this fraction of a quota is used.
FILLING = 0.8
#: A history of this many revisions is reported if no compaction ran for `UNCOMPACTED_S` seconds.
HISTORY = 100_000
UNCOMPACTED_S = 7 * DAY_S
#: Two background checks read all records: a member's check of its own store, and the leader's
#: comparison of the members. Each is overdue after this many seconds, plus one second for each
#: `PASS_BYTES` of the store.
PASS_S = 3600
PASS_BYTES = 25_000
#: A member that the leader could not compare with itself for this many seconds gets a note.
UNCOMPARED_NOTE_S = 10
#: The note becomes a warning only after this many seconds, because a large compaction prevents
#: comparisons for minutes.
UNCOMPARED_WARNING_S = 600
#: Seconds by which the newest backup may be older than the backup options allow.
BACKUP_GRACE_S = 300
#: Seconds by which the newest archived snapshot may be older than two backup intervals.
SNAPSHOT_GRACE_S = 600
#: A backup age above this many seconds means that there is no backup: a member without one reports
#: the time since 1970.
NEVER_S = 30 * 365 * DAY_S
#: The notices about the archive that a leader's /health may have.
BACKUP_NOTICES = {
    "behind": Severity.WARNING,
    "kept": Severity.NOTE,
    "pruning_held": Severity.WARNING,
}

PREFIX_METRICS = (
    "pykvd_prefix_quota_enforced",
    "pykvd_prefix_quota_used_bytes",
    "pykvd_prefix_quota_max_bytes",
    "pykvd_prefix_quota_used_keys",
    "pykvd_prefix_quota_max_keys",
)
LIVE_KEYS = (
    "delete keys (`pykvctl del --prefix PREFIX`) and run doctor again, or restart the members "
    "with a higher `--quota-backend-bytes`"
)
RETENTION = (
    "`--auto-compaction-retention` with `--early-compaction` keeps history from filling the store"
)
#: A few commits after a defragmentation, a store's file has this many bytes of free pages again. So
#: the doctor does not count them as space that defragmenting would free.
ALWAYS_FREE = 256 << 10
REPLACE = "replace the member that `pykvctl alarm list` names (its log has the commands)"
#: The command that shows a member's own table, by the table's name in the metrics.
LISTINGS = {
    "users": "user list",
    "roles": "role list",
    "leases": "lease list",
    "quotas": "quota list",
}
CHOOSE = (
    "the members hold different data, and the alarm blames none. Save a snapshot of each member, "
    "compare them with `pykvctl snapshot status`, and restore all members from the right one"
)


def alarms(facts: Facts) -> Iterator[Finding]:
    """Report each active alarm, with the steps that end it."""
    for name in sorted({name for each in facts.members for name in each.alarms}):
        advice = "see `pykvctl alarm list`"
        if name == "NOSPACE":
            worst = _fullest(facts) or facts.answering[0]
            left = worst.quota - worst.size
            # Decide whether the write that raised NOSPACE would fit now. No member reports its
            # size, but no earlier write can be larger than the store's whole file, so that much
            # free quota counts as enough.
            if left > min(ROOM, worst.size):
                way = f"there is room now for writes below {human_bytes(left)}"
            else:
                way = _way_to_room(worst)
            advice = f"{way}; {RETENTION}; {_disarm(facts)}"
        elif name == "CORRUPT" and _blames_no_member(facts):
            advice = CHOOSE
        elif name == "CORRUPT":
            advice = f"{REPLACE}; {_disarm(facts)}"
        yield Finding(Severity.CRITICAL, f"alarm {name} is active: writes are refused", advice)


def _blames_no_member(facts: Facts) -> bool:
    """Whether the alarm CORRUPT names no member, which means that a majority may be wrong."""
    return any(
        labels.get("alarm_type") == "CORRUPT" and labels.get("server_id") == "0"
        for each in facts.members
        for labels, active in each.metrics.each("etcd_debugging_server_alarms")
        if active
    )


def _disarm(facts: Facts) -> str:
    """Return the advice on how to end an alarm once its cause is gone.

    etcd never ends an alarm by itself. pykvd does for some causes, but members do not tell the
    doctor the cause. So the advice must fit both an alarm that ends by itself and one that does
    not.
    """
    if any(each.release.startswith("etcd") for each in facts.members):
        return "to end the alarm, run `pykvctl alarm disarm`"
    return "if the alarm does not end by itself within seconds, run `pykvctl alarm disarm`"


def quota(facts: Facts) -> Iterator[Finding]:
    """Report the room below the store's quota, on the member that has the least."""
    if not (worst := _fullest(facts)):
        return
    share = worst.size / worst.quota
    room = human_bytes(max(0, worst.quota - worst.size))
    text = f"{room} left below the quota of {human_bytes(worst.quota)} ({share:.0%} used)"
    disks = (
        (int(free), each.name)
        for each in facts.members
        for labels, free in each.metrics.each("pykvd_disk_available_bytes")
        if labels.get("flag") == "data-dir" and free < each.quota - each.size
    )
    if smallest := min(disks, default=None):
        text += f", but the disk of {smallest[1]} has only {human_bytes(smallest[0])}"
    if share < FILLING:
        yield Finding(Severity.OK, text)
    else:
        severity = Severity.CRITICAL if share >= FULL else Severity.WARNING
        advice = _way_to_room(worst)
        if worst.metrics.value("pykvd_store_keys_with_history") != 0:
            advice += f"; {RETENTION}"
        yield Finding(severity, f"{worst.name} has {text}", advice)


def _fullest(facts: Facts) -> MemberFacts | None:
    limited = (each for each in facts.members if each.quota)
    return max(limited, key=lambda each: each.size / each.quota, default=None)


def _way_to_room(member: MemberFacts) -> str:
    """The advice for what fills a member's file: free pages, history or live keys."""
    defragment = "`pykvctl defrag --cluster`"
    defragments_itself = member.settings.get("auto-disarm") == "true"
    # A large write can raise NOSPACE while the store's file is still well below the quota. In that
    # case, judge whether defragmenting helps by comparing the bytes in use with the file's size,
    # not with the quota.
    limit = member.size if member.size < FILLING * member.quota else member.quota
    if member.size_in_use < FILLING * limit:
        return f"free the unused space with {defragment}"
    goals = (FULL * member.quota, writable_size(member.quota))
    if any(member.size_in_use + ALWAYS_FREE < goal <= member.size for goal in goals):
        return f"free the unused space with {defragment}, and run doctor again"
    if member.metrics.value("pykvd_store_compacting"):
        first = "" if defragments_itself else f"{defragment}, then "
        return f"a compaction is still freeing space: run {first}doctor again"
    revision = int(member.metrics.value("etcd_debugging_mvcc_current_revision") or 0)
    revision = revision or (member.status.header.revision if member.status else 0)
    compacted = member.metrics.value("etcd_debugging_mvcc_compact_revision")
    if compacted == revision or member.metrics.value("pykvd_store_keys_with_history") == 0:
        # If the store was compacted, advise defragmenting before deleting keys: a compaction leaves
        # partly empty pages, which the metrics still count as in use.
        first = "defragment first, unless you have since the last compaction; only then "
        advice = first + LIVE_KEYS if (compacted or 0) > 0 else LIVE_KEYS
        return f"live keys fill the store, so a compaction frees nothing: {advice}"
    then = "" if defragments_itself else f", then {defragment}"
    return (
        f"drop all history with `pykvctl compaction --physical {revision or 'REVISION'}`{then} "
        "(if you still have a deletion to undo, compact only to the revision before it); if that "
        f"frees too little, {LIVE_KEYS}"
    )


def prefixes(facts: Facts) -> Iterator[Finding]:
    """Report prefixes that are nearly at their enforced quota, or whose quota refused writes."""
    # All members count the same usage per key prefix, but a member may lag. So take the highest
    # value that any member reports for each prefix and metric.
    quotas: dict[str, dict[str, float]] = defaultdict(lambda: defaultdict(float))
    for member, metric in product(facts.members, PREFIX_METRICS):
        name = metric.removeprefix("pykvd_prefix_quota_")
        for labels, value in member.metrics.each(metric):
            known = quotas[labels.get("prefix", "")]
            known[name] = max(known[name], value)
    refused = {
        labels.get("prefix"): f"has refused writes {lately(window)}"
        for member in facts.members
        for window in member.recent(facts.window_s)[:1]
        for labels, count in window.counted.each("pykvd_prefix_quota_exceeded_total")
        if count
    }
    advice = "delete keys there, or raise the limit with `pykvctl quota set`"
    hidden = set()
    for prefix, each in quotas.items():
        shares = {u: each[f"used_{u}"] / (each[f"max_{u}"] or inf) for u in ("bytes", "keys")}
        unit = max(shares, key=shares.__getitem__)
        state = refused.get(prefix)
        if shares[unit] >= FILLING:
            state = "is full" if shares[unit] >= FULL else "is nearly full"
        if not (state and each["enforced"]):
            continue
        if facts.may_read(prefix_of(prefix)):
            show = human_bytes if unit == "bytes" else str
            use = f"{unit} {show(int(each[f'used_{unit}']))} of {show(int(each[f'max_{unit}']))}"
            yield Finding(Severity.WARNING, f'the quota of "{prefix}" {state}: {use}', advice)
        else:
            hidden.add(state)
    for state in sorted(hidden):
        advice = "as root, `pykvctl quota list` names it"
        yield Finding(Severity.WARNING, f"the quota of a prefix {state}", advice)


def compaction(facts: Facts) -> Iterator[Finding]:
    """Report a long history of revisions that nothing compacts."""

    def highest(metric: str) -> int:
        return int(max((each.metrics.value(metric) or 0 for each in facts.members), default=0))

    # A retention promises its history, however long that is and however rarely it is compacted.
    if any(each.settings.get("auto-compaction-retention", "0") != "0" for each in facts.members):
        return
    revision = highest("etcd_debugging_mvcc_current_revision")
    compacted = highest("etcd_debugging_mvcc_compact_revision")
    kept = revision - max(compacted, 0) - highest("pykvd_store_skipped_revisions")
    if kept < max(HISTORY, 2 * highest("etcd_debugging_mvcc_keys_total")):
        return
    # A restart loses the time of the last compaction, so then count from the process's start.
    starts = (each.metrics.value("process_start_time_seconds") for each in facts.members)
    started = min(filter(None, starts), default=facts.now)
    last = highest("etcd_debugging_mvcc_db_compaction_last") or started
    if compacted > 0 and facts.now - last < UNCOMPACTED_S:
        return
    when = f"for {span(facts.now - last)}" if compacted > 0 else "yet"
    advice = (
        f"`pykvctl compaction {revision - HISTORY // 10}`, and start the members with "
        "`--auto-compaction-retention`"
    )
    text = f"no compaction {when}: {kept} revisions are kept"
    yield Finding(Severity.WARNING, text, advice)


def integrity(facts: Facts) -> Iterator[Finding]:
    """Report corrupt members, members that differ or cannot be compared, and overdue checks."""
    for each in facts.members:
        if each.metrics.value("pykvd_store_corrupt"):
            advice = "check its disk; its log has the commands that replace or restore it"
            yield Finding(Severity.CRITICAL, f"{each.name} has corrupt data", advice)
        elif age := _overdue(facts, [each], "pykvd_scrub_last_pass_timestamp_seconds"):
            text = f"{each.name} has not checked its whole store for {span(age)}"
            yield Finding(Severity.WARNING, text, "check its disk, and read its log")
        yield from _uncompared(facts, each)
        yield from _differing_tables(facts, each)
    metric = "pykvd_consistency_last_pass_timestamp_seconds"
    # Only a leader compares the members. A member that was not examined may have led and done so,
    # so the comparison counts as overdue only if all members were examined.
    if len(facts.answering) == len(facts.members) > 1 and (
        age := _overdue(facts, facts.answering, metric)
    ):
        text = f"the members were not compared in full for {span(age)}"
        advice = "that takes a lasting leader, members that keep up, and compactions that end"
        yield Finding(Severity.WARNING, text, advice)


def _uncompared(facts: Facts, member: MemberFacts) -> Iterator[Finding]:
    seconds = max(facts.seen(member, "pykvd_consistency_uncompared_seconds", "To"), default=0)
    if seconds >= UNCOMPARED_NOTE_S and member.has_leader:
        severity = Severity.WARNING if seconds >= UNCOMPARED_WARNING_S else Severity.NOTE
        text = f"{member.name} has not been compared with the leader for {span(seconds)}"
        advice = (
            "it lags, is still compacting, or began with other data. If that lasts, upgrade all "
            "members, which then compare the history that they share"
        )
        yield Finding(severity, text, advice)


def _differing_tables(facts: Facts, leader: MemberFacts) -> Iterator[Finding]:
    """Report each table in which the leader has found other members to differ from itself."""
    differing: dict[str, set[str]] = defaultdict(set)
    for labels, differs in leader.metrics.each("pykvd_consistency_table_differs"):
        if differs:
            differing[labels.get("table", "")].add(labels.get("To", ""))
    for table, ids in differing.items():
        others = names([each for each in facts.members if each.id in ids]) or ", ".join(sorted(ids))
        text = f'the table "{table}" differs between {leader.name} and {others}'
        listing = LISTINGS.get(table, "auth status")
        advice = (
            f"writes go on, but these members may answer differently. Compare `pykvctl {listing}` "
            "at each endpoint, make a right member the leader, and replace the wrong members one "
            "at a time"
        )
        yield Finding(Severity.CRITICAL, text, advice)


def _overdue(facts: Facts, members: list[MemberFacts], metric: str) -> float:
    """Seconds since any of the members last checked all records, if that is overdue; else 0."""
    if any(abs(each.clock_offset or 0) > CLOCK_S for each in facts.members):
        return 0.0
    age = facts.now - max(each.metrics.value(metric) or facts.now for each in members)
    return age if age > PASS_S + max(each.size_in_use for each in members) / PASS_BYTES else 0.0


def backups(facts: Facts) -> Iterator[Finding]:
    """Report whether backups are recent, and whether every member could make them as the leader."""
    scraped = [each for each in facts.members if each.metrics.value("etcd_server_id")]
    ours = [each for each in scraped if each.release.startswith("pykvd")]
    able = [each for each in ours if each.metrics.value("pykvd_backup_failures_total") is not None]
    if not able:
        if ours:
            text = "the members make no backups"
            yield Finding(Severity.NOTE, text, "start them with `--backup-to`")
        return
    shared = "give all members the same `--backup-to`: a bucket, or a directory that all mount"
    if unable := [each for each in ours if each not in able]:
        text = f"there are no backups while {names(unable).replace(', ', ' or ')} leads"
        yield Finding(Severity.WARNING, text, shared)
    ages = [(age, each) for each in able if (age := _backup_age(each)) is not None]
    # Report members that could not continue the backups only if a backup exists. Before the leader
    # has written one, the followers' errors would only repeat that it is missing.
    for each in able if all(age < NEVER_S for age, _ in ages) else ():
        if _backup_age(each) is None and (error := _backup_error(each)):
            text = f"{each.name} could not continue the backups: {error}"
            yield Finding(Severity.WARNING, text, shared)
    if keyless := [each for each in able if each.metrics.value("pykvd_backup_key_missing")]:
        yield Finding(
            Severity.WARNING,
            f"the backup key of {names(keyless)} cannot read older backups",
            "add the earlier key as a further line of `--backup-key-file` (`none` if there was "
            "none), and restart the members; `pykvctl hosts` keeps old keys in /etc/pykvd/replaced"
            "; without the key, `pykvctl backup verify` says what to delete",
        )
    for each in able:
        yield from _notices(each)
    if ages:
        yield _newest_backup(*min(ages, key=lambda pair: pair[0]))
    elif len(able) == len(facts.members):
        text = "no member is writing backups now"
        yield Finding(Severity.WARNING, text, "only a leader writes them; run doctor again")


def _notices(member: MemberFacts) -> Iterator[Finding]:
    state = member.health.get("backups")
    for key, severity in BACKUP_NOTICES.items():
        if isinstance(state, dict) and isinstance(notice := state.get(key), dict):
            text = str(notice.get("text"))
            advice = str(notice.get("advice"))
            yield Finding(
                Severity.WARNING if notice.get("blocks_start") else severity, text, advice
            )
        elif key == "behind" and member.metrics.value("pykvd_backup_store_behind"):
            text = "the store has started empty or behind its archive"
            yield Finding(severity, text, "`pykvctl backup verify` says how to restore the data")


def _newest_backup(age: float, member: MemberFacts) -> Finding:
    value = member.metrics.value
    advice = f"read the log of {member.name}; `pykvctl backup list` shows what can be restored"
    error = _backup_error(member)
    if age >= NEVER_S and error:
        return Finding(Severity.WARNING, f"backups fail, and none is known: {error}", advice)
    if age >= NEVER_S:
        text = f"no backup yet: {member.name} is listing the archive or uploading a first snapshot"
        return Finding(Severity.WARNING, text, "run doctor again; a large store takes a while")
    if error:
        return Finding(Severity.WARNING, f"backups fail, {span(age)} are missing: {error}", advice)
    text = f"the newest restorable backup is {span(age)} old"
    if age > (value("pykvd_backup_allowed_age_seconds") or 0) + BACKUP_GRACE_S:
        return Finding(Severity.WARNING, text, advice)
    snapshot = value("pykvd_backup_snapshot_age_seconds") or 0
    if snapshot > 2 * (value("pykvd_backup_interval_seconds") or inf) + SNAPSHOT_GRACE_S:
        return Finding(Severity.WARNING, f"the newest snapshot is {span(snapshot)} old", advice)
    return Finding(Severity.OK, text)


def _backup_error(member: MemberFacts) -> str:
    state = member.health.get("backups")
    if isinstance(state, dict) and state.get("error"):
        return str(state["error"])
    return "see its log" if member.metrics.value("pykvd_backup_failing") else ""


def _backup_age(member: MemberFacts) -> float | None:
    return member.metrics.value("pykvd_backup_restorable_age_seconds")
