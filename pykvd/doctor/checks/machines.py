"""Checks of what the members run on: CPU, memory, disks, network, logs, descriptors and clocks."""

from collections.abc import Iterator
from statistics import median_high

from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.open_files import CLIENTS_MAX
from pykvd.doctor.facts import Facts, MemberFacts
from pykvd.doctor.findings import CHECK_DNS, Finding, Severity, lately, names, span
from pykvd.doctor.windows import Window

#: A latency is reported only with at least this many slow observations: anything may stall once.
FEW = 3
#: A member lacks CPU if its event loop waits for one during this share of the time.
CPU_WAIT = 0.25
#: An event loop is reported as late if the p99 of its timers' lag reaches this many seconds.
LATE_S = 0.1
#: A measured disk sync or network round trip includes up to about this many waits for the event
#: loop. So latency up to this multiple of the loop's lag is not blamed on the disk or the network.
WAITS = 5
#: A write that is outstanding for this many seconds counts as hung.
HUNG_S = 5.0
#: Disk latency histograms, each with a quantile and the seconds at which that counts as slow.
SLOW_DISK = (
    ("etcd_disk_wal_fsync_duration_seconds", "log syncs", 0.5, 0.032),
    ("etcd_disk_wal_fsync_duration_seconds", "log syncs", 0.99, 0.5),
    ("etcd_disk_backend_commit_duration_seconds", "store commits", 0.99, 1.0),
)
#: Changes that are not yet committed to the store's file are reported from this many bytes on, at
#: which the member slows down writes.
UNCOMMITTED = 128 << 20
#: The median round-trip time at which a link counts as slow: the default heartbeat interval.
SLOW_LINK_S = 0.1
#: The doctor warns once a member uses this share of its budget of file descriptors. With the whole
#: budget used, the member refuses clients.
DESCRIPTORS = 0.7
#: Clocks that differ by more than this many seconds are reported; `ClusterClock` has the same
#: limit.
CLOCK_S = 10
#: Free bytes that a disk needs beside the room for a copy of the store: four segments of the log.
SPACE_LOW = 256 << 20
#: With fewer free bytes, which is one segment of the log, a disk counts as full.
SPACE_FULL = 64 << 20
#: The doctor warns once a member uses this share of the memory that it can get.
MEMORY_LOW = 0.8
#: From this share of its memory on, a member is about to be killed, which is critical.
MEMORY_FULL = 0.95

MORE_CPU = "raise its CPU limit or priority, or move other work off its machine"


def cpu(facts: Facts) -> Iterator[Finding]:
    """Report members that wait for a CPU, or whose event loop is late for another reason."""
    for each in facts.members:
        found = (_lateness(each, window) for window in each.recent(facts.window_s))
        if finding := next(filter(None, found), None):
            yield finding


def _lateness(member: MemberFacts, window: Window) -> Finding | None:
    waited = window.rate("pykvd_loop_cpu_wait_seconds_total")
    if waited >= CPU_WAIT:
        text = f"{member.name} lacks CPU: it waited for one {waited:.0%} of the time"
        return Finding(Severity.WARNING, f"{text} {lately(window)}", MORE_CPU)
    p99 = window.counted.quantile("pykvd_loop_lag_seconds", 0.99, FEW)
    if p99 < LATE_S:
        return None
    text = f"timers of {member.name} were over {span(p99)} late {lately(window)}"
    if 2 * waited >= window.rate("pykvd_loop_lag_seconds_sum"):
        return Finding(Severity.WARNING, f"{text}: it lacks CPU", MORE_CPU)
    advice = (
        "`pykvctl slow` shows requests that hold it up; if there are none, see whether its machine "
        "swaps, is paused, or gets too little CPU from its host"
    )
    return Finding(Severity.WARNING, text, advice)


def _own_delay(member: MemberFacts, seconds: float) -> float:
    """The seconds of a disk or network latency that a member's late event loop explains."""
    means = (
        each.total("pykvd_loop_lag_seconds_sum") / (each.total("pykvd_loop_lag_seconds_count") or 1)
        for each in member.recent(seconds)
        if _lateness(member, each)
    )
    return WAITS * max(means, default=0.0)


def disks(facts: Facts) -> Iterator[Finding]:
    """Report disk writes that hang now, and disks that were slow lately."""
    advice = "give it a faster disk, or one of its own"
    for each in facts.members:
        waiting = each.metrics.value("pykvd_disk_outstanding_write_seconds") or 0
        if waiting >= HUNG_S:
            text = f"a write to the disk of {each.name} has hung for {span(waiting)}"
            yield Finding(Severity.CRITICAL, text, "check that disk, or stop the member")
        if slow := next(_slow_writes(each, facts.window_s), ""):
            yield Finding(Severity.WARNING, f"{each.name} has a slow disk: {slow}", advice)
        if (held := each.metrics.value("pykvd_backend_uncommitted_bytes") or 0) >= UNCOMMITTED:
            text = f"{human_bytes(int(held))} of changes wait for the disk of {each.name}"
            yield Finding(Severity.WARNING, text, f"unless it is defragmenting, {advice}")


def _slow_writes(member: MemberFacts, seconds: float) -> Iterator[str]:
    for window in member.recent(seconds):
        for metric, what, share, limit in SLOW_DISK:
            took = window.counted.quantile(metric, share, FEW)
            if took - _own_delay(member, seconds) >= limit:
                yield f"p{share * 100:.0f} of {what} was above {span(took)} {lately(window)}"


def space(facts: Facts) -> Iterator[Finding]:
    """Report disks that lack the room for a copy of the store, which a defragmentation needs."""
    advice = (
        "delete other files there, never any below member/ or of the log, or enlarge the disk; "
        "a member stops when it is full"
    )
    for each in facts.members:
        for labels, free in each.metrics.each("pykvd_disk_available_bytes"):
            flag = labels.get("flag")
            needed = SPACE_LOW + (each.size_in_use if flag == "data-dir" else 0)
            if free < needed:
                text = (
                    f"{each.name} has {human_bytes(int(free))} free on the disk of --{flag}, "
                    f"and should have {human_bytes(needed)}"
                )
                severity = Severity.CRITICAL if free < SPACE_FULL else Severity.WARNING
                yield Finding(severity, text, advice)


def memory(facts: Facts) -> Iterator[Finding]:
    """Report members that use nearly all the memory that they can get."""
    advice = (
        "raise its limit or add memory before it is killed; or delete keys and compact, "
        "since each key and revision takes memory"
    )
    for each in facts.members:
        used = int(each.metrics.value("pykvd_memory_used_bytes") or 0)
        usable = int(each.metrics.value("pykvd_memory_usable_bytes") or 0)
        if usable and used >= MEMORY_LOW * usable:
            text = f"{each.name} uses {human_bytes(used)} of memory, of {human_bytes(usable)}"
            severity = Severity.CRITICAL if used >= MEMORY_FULL * usable else Severity.WARNING
            yield Finding(severity, f"{text} that it can get", advice)


def links(facts: Facts) -> Iterator[Finding]:
    """Report broken links between running members, and round trips that the network slows."""
    for each in facts.members:
        active = each.metrics.each("etcd_network_active_peers")
        cut = {labels.get("Remote") for labels, connected in active if not connected}
        lookups = each.metrics.each("pykvd_peer_unresolved")
        unresolved = {labels.get("To") for labels, fails in lookups if fails}
        for other in filter(facts.is_up, facts.members):
            if other.id in unresolved:
                text = f"{each.name} cannot reach {other.name}: DNS fails for its name"
                yield Finding(Severity.WARNING, text, CHECK_DNS)
            elif other.id in cut:
                text = f"{each.name} cannot reach {other.name}"
                yield Finding(Severity.WARNING, text, "check the peer URLs and the firewall")
            elif slow := next(_slow_trips(each, other, facts.window_s), ""):
                text = f"slow link from {each.name} to {other.name}: {slow}"
                advice = "check the network"
                if not other.windows:
                    advice += f", and whether {other.name}, which was not examined, lacks CPU"
                yield Finding(Severity.WARNING, text, advice)


def _slow_trips(member: MemberFacts, other: MemberFacts, seconds: float) -> Iterator[str]:
    metric = "etcd_network_peer_round_trip_time_seconds"
    explained = _own_delay(member, seconds) + _own_delay(other, seconds)
    for window in member.recent(seconds):
        p50 = window.counted.quantile(metric, 0.5, FEW, To=other.id)
        if p50 - explained >= SLOW_LINK_S:
            yield f"p50 of round trips was above {span(p50)} {lately(window)}"


def logs(facts: Facts) -> Iterator[Finding]:
    """Report members whose log output is blocked now, or has dropped lines lately."""
    advice = "see that its stderr is read, and that the disk of `--log-outputs` works and has room"
    for each in facts.members:
        if (delay := each.metrics.value("pykvd_log_delay_seconds") or 0) >= HUNG_S:
            text = f"log lines of {each.name} have waited for {span(delay)}"
            yield Finding(Severity.WARNING, f"{text}; it refuses changes that it audits", advice)
        for window in each.recent(facts.window_s):
            if dropped := window.total("pykvd_log_dropped_lines_total"):
                text = f"{each.name} dropped {dropped:.0f} log lines {lately(window)}"
                yield Finding(Severity.WARNING, text, advice)
                break


def descriptors(facts: Facts) -> Iterator[Finding]:
    """Report members that are about to refuse clients for lack of file descriptors."""
    for each in facts.members:
        value = each.metrics.value
        limit = value("process_max_fds")
        # etcd and pykvd up to 0.8 report no budget of descriptors, so use the process's limit.
        used = value("pykvd_descriptors_used") or value("process_open_fds")
        budget = value("pykvd_descriptors_budget") or limit
        if used and limit and budget and 0 < DESCRIPTORS * budget <= used:
            text = f"{each.name} has {used:.0f} of {limit:.0f} files and connections open"
            if budget < limit:
                text += f", and refuses clients from {budget:.0f}"
            advice = "raise its limit (`LimitNOFILE`), or have clients close their connections"
            if budget == CLIENTS_MAX:
                advice = "have clients close their connections, or spread them with `--workers`"
            yield Finding(Severity.WARNING, text, advice)


def clocks(facts: Facts) -> Iterator[Finding]:
    """Report clocks that differ from most members' clocks, or else from the doctor's own."""
    known = [(each, ahead) for each in facts.members if (ahead := each.clock_offset) is not None]
    middle = median_high([ahead for _, ahead in known] or [0.0])
    has_majority = 2 * sum(abs(ahead - middle) <= CLOCK_S for _, ahead in known) > len(known)
    right, whose = (middle, "the others'") if has_majority else (0.0, "this machine's")
    wrong = [(each, ahead - right) for each, ahead in known if abs(ahead - right) > CLOCK_S]
    advice = "set the wrong clock, and keep it right with NTP"
    for each, ahead in wrong:
        text = f"the clock of {each.name} is {_offset(ahead)} {whose}"
        yield Finding(Severity.WARNING, text, advice)
    if not wrong and abs(right) > CLOCK_S:
        who = names(each for each, _ in known)
        text = f"the time on {who} is {_offset(right)} this machine's"
        yield Finding(Severity.WARNING, text, advice)


def _offset(ahead: float) -> str:
    return f"{span(round(abs(ahead)))} {'ahead of' if ahead > 0 else 'behind'}"
