"""Checks of the members as a group: who leads, who is up, and whether they are one cluster."""

from collections.abc import Iterator

from pykvd.common.corruption import OTHER_DATA, TWO_CLUSTERS
from pykvd.common.sockets.resolving import blames_dns
from pykvd.doctor.facts import Facts, MemberFacts, leader_witnesses
from pykvd.doctor.findings import CHECK_DNS, Finding, Severity, lately, names, span
from pykvd.doctor.windows import ELECTION_WINDOWS

#: The doctor reports frequent elections from this many changes of the leader in the examined
#: period. Planned leadership transfers do not count.
ELECTIONS = 4
#: A member is reported as lagging if it is this many log entries behind.
LAG = 1000

SEVERAL_CLUSTERS = (
    "clusters are never merged. Correct `--endpoints`, or choose one cluster, stop the members of "
    "the others, move their data directories away and let them join it"
)
CHECK_TLS = "check the TLS flags of this command, and what the member's log says of its TLS files"
#: The endings of a connection error which show that a member accepted the connection and closed it.
HUNG_UP = ("EOF", "reset by peer")
OUT_OF_DESCRIPTORS = (
    "A member that accepts a connection and closes it may also have run out of file descriptors; "
    'its log then says "refused a connection": close clients, or raise its limit (`LimitNOFILE`, '
    "`ulimit -n`) and restart it"
)
THAW = (
    "see whether its process is stopped, swapping, without CPU or waiting for its disk; "
    "resume or restart it"
)


def leader(facts: Facts) -> Iterator[Finding]:
    """Report a cluster without a leader, and members that have no leader or fail reads."""
    asked = facts.answering
    if not asked:
        advice = "check that the servers run, and `--endpoints` and the TLS flags"
        if facts.silent and all(blames_dns(each.error) for each in facts.silent):
            advice = CHECK_DNS
        elif any(each.error.endswith(HUNG_UP) for each in facts.silent):
            advice = f"{advice}. {OUT_OF_DESCRIPTORS}"
        yield Finding(Severity.CRITICAL, "no member answers", advice)
        return
    lost = [each for each in asked if not each.has_leader]
    is_leaderless = not any(each.has_leader for each in leader_witnesses(facts.members))
    if waiting := [each for each in lost if OTHER_DATA in str(each.health.get("detail"))]:
        severity = Severity.CRITICAL if is_leaderless else Severity.WARNING
        for each in waiting:
            reason = str(each.health["detail"])
            text = f"{each.name} does not vote: {reason[reason.index(OTHER_DATA) :]}"
            yield Finding(severity, text, "follow the way out in the log of a member with data")
        return
    if is_leaderless:
        detail = lost[0].health.get("detail") if lost and not facts.listed else ""
        advice = (
            "start the missing members; their logs say why they stopped, and a full disk only "
            "needs room. Only if the data of a majority are gone for good, run "
            "`touch DATA_DIR/force-new-cluster` on one survivor and restart it"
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
    """Report members that are down or frozen, and for how long."""
    for each in facts.members:
        why = f": {each.error}" if each.error else ""
        if facts.is_up(each):
            if each.error and {url[:4] for url in each.member.clientURLs} == {"unix"}:
                yield Finding(Severity.NOTE, f"{each.name} is up; only its own host can examine it")
            elif each.error:
                text = f"{each.name} is up for its peers but was not examined{why}"
                advice = (
                    CHECK_TLS if each.fails_tls else "check its advertised URLs and the firewall"
                )
                yield Finding(Severity.WARNING, text, CHECK_DNS if blames_dns(why) else advice)
            continue
        state = "is down" if each.member.clientURLs or not facts.listed else "was never started"
        advice = "start it"
        if each.frozen:
            state = "is frozen: it accepts connections but does not answer"
            advice = THAW
        elif blames_dns(why) or any(facts.seen(each, "pykvd_peer_unresolved", "To")):
            state, advice = f"{state}, or DNS fails for its name", f"{CHECK_DNS}; else start it"
        if seconds := max(facts.seen(each, "pykvd_peer_unreachable_seconds", "To"), default=0):
            state += f" (unreachable for {span(seconds)})"
        if any(other.has_leader for other in leader_witnesses(facts.members)):
            advice += f", or remove it: `pykvctl member remove {each.id}`"
        yield Finding(Severity.WARNING, f"{each.name} {state}{why}", advice)
    for each in facts.silent:
        text = f"no answer from the endpoint {each.name}: {each.error}"
        advice = CHECK_TLS if each.fails_tls else ""
        yield Finding(Severity.WARNING, text, THAW if each.frozen else advice)
    yield from _gaps(facts)


def _gaps(facts: Facts) -> Iterator[Finding]:
    """Report the members or checks that the doctor skipped, so that an "ok" is not misleading."""
    if not facts.listed and facts.answering:
        text = f"only {names(facts.answering)} could be examined: {facts.obstacle}"
        yield Finding(Severity.NOTE, text)
    if unread := [each for each in facts.answering if each.scraped and not each.metrics]:
        text = f"no /metrics at the client URL of {names(unread)}: most checks were left out there"
        yield Finding(Severity.NOTE, text)


def clusters(facts: Facts) -> Iterator[Finding]:
    """Report members of different clusters, a --join that reaches another, and expelled members."""
    groups: list[list[MemberFacts]] = []
    for each in (*facts.asked, *facts.answering):
        group = next((g for g in groups if not any(map(each.is_stranger_to, g))), None)
        if group is None:
            groups.append([each])
        elif all(each.id != other.id for other in group):
            group.append(each)
    if len(groups) > 1:
        shown = "; ".join(f"{names(group)} ({_cluster_name(group[0])})" for group in groups)
        text = f"{len(groups)} different clusters answer, each with its own keys: {shown}"
        yield Finding(Severity.CRITICAL, text, SEVERAL_CLUSTERS)
    for each in facts.members:
        found = each.metrics.each("pykvd_join_other_cluster")
        if urls := ", ".join(labels.get("address", "") for labels, _ in found):
            text = f"the --join of {each.name} reaches another cluster at {urls}, or the reverse"
            yield Finding(Severity.WARNING, text, TWO_CLUSTERS)
    samples = (e for each in facts.members for e in each.metrics.each("pykvd_expelled_member"))
    if expelled := ", ".join(sorted({labels.get("name", "") for labels, _ in samples})):
        text = f"a forced new cluster has expelled {expelled}"
        advice = (
            "an expelled member that still runs stops when it reaches the forced one, and keeps "
            "its data. If it has writes that you need, its log names the way back"
        )
        yield Finding(Severity.NOTE, text, advice)


def _cluster_name(member: MemberFacts) -> str:
    number, identity = member.cluster
    return f"identity {identity[:8]}" if identity else f"ID {number}"


def voters(facts: Facts) -> Iterator[Finding]:
    """Report an even number of voters, which survives no more failures than one voter less."""
    voting = [each for each in facts.members if not each.member.isLearner]
    told = (each.metrics.value("pykvd_cluster_voters") or 0 for each in facts.members)
    count = len(voting) if facts.listed else int(max(told, default=0))
    # Report an even number of voters only with a leader: without one, nobody could follow the
    # advice to add or remove a member.
    led = any(each.has_leader for each in leader_witnesses(facts.members))
    if not count or count % 2 or not led:
        return
    advice = "add a member"
    if learner := next((each for each in facts.members if each.member.isLearner), None):
        advice = f"give {learner.name} a vote: `pykvctl member promote {learner.id}`"
    elif facts.listed:
        spare = min(voting, key=lambda each: (each.answers, each.leader == each.member.ID))
        advice += f", or remove one, such as {spare.name}: `pykvctl member remove {spare.id}`"
    text = f"{count} voters survive no more failures than {count - 1}, and need {count // 2 + 1} up"
    yield Finding(Severity.WARNING, text, advice)


def elections(facts: Facts) -> Iterator[Finding]:
    """Report frequent unplanned elections, as counted by the voter that has seen the most."""
    changes = "etcd_server_leader_changes_seen_total"
    planned = "pykvd_leader_handovers_seen_total"
    seen = [
        (int(window.total(changes) - window.total(planned)), window)
        for each in facts.members
        if not each.metrics.value("etcd_server_is_learner")
        for window in each.recent(ELECTION_WINDOWS * facts.window_s)[:1]
    ]
    count, window = max(seen, key=lambda pair: pair[0], default=(0, None))
    if window and count >= ELECTIONS:
        advice = (
            "the lines `lost leader` in the logs say who lost the lead, and when. End what stalls "
            "or restarts those members, or raise `--election-timeout`"
        )
        yield Finding(Severity.WARNING, f"{count} elections {lately(window)}", advice)


def lag(facts: Facts) -> Iterator[Finding]:
    """Report members that have applied far fewer log entries than the cluster has committed."""
    newest = max((each.committed for each in facts.members), default=0)
    for each in facts.members:
        if each.applied and newest - each.applied >= LAG:
            text = f"{each.name} lags by {newest - each.applied} entries"
            yield Finding(Severity.WARNING, text, "see whether it catches up: `pykvctl top`")
