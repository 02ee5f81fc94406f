"""Runs all of the doctor's checks, and sums their findings up in one verdict."""

from dataclasses import dataclass

from pykvd.doctor.checks import CHECKS, consensus
from pykvd.doctor.facts import Facts, MemberFacts, leader_witnesses
from pykvd.doctor.findings import Finding, Severity


@dataclass(frozen=True)
class Verdict:
    """The doctor's result: a summary, and each finding with its check's name, worst first.

    `tolerates` is how many more voters may fail, or None if that is unknown. `complete` says
    whether all members that are up were examined.
    """

    #: One line on the leader and the members. Scripts read it, so its wording must not change.
    summary: str
    #: A shorter form of `summary` for a terminal and the console, whose wording may change.
    headline: str
    leader: str
    tolerates: int | None
    complete: bool
    findings: list[tuple[str, Finding]]

    @property
    def status(self) -> Severity:
        """The worst severity among the findings; a note counts as OK."""
        worst = max((finding.severity for _, finding in self.findings), default=Severity.OK)
        return Severity.OK if worst == Severity.NOTE else worst

    def value(self) -> dict[str, object]:
        """The verdict as JSON."""
        return {
            "status": self.status.name.lower(),
            "summary": self.summary,
            "leader": self.leader,
            "tolerates": self.tolerates,
            "complete": self.complete,
            "findings": [
                {"check": check, **finding._asdict(), "severity": finding.severity.name.lower()}
                for check, finding in self.findings
            ],
            "headline": self.headline,
        }


def judge(facts: Facts) -> Verdict:
    """Run all checks on what was collected about a cluster, and sum up their findings."""
    if facts.proxies and not facts.members:
        return _behind_proxies(facts)
    findings = [(check.__name__, finding) for check in CHECKS for finding in check(facts)]
    findings += _proxy_findings(facts, Severity.NOTE)
    findings.sort(key=lambda pair: -pair[1].severity)
    ours = _own_members(facts)
    up = [each for each in ours if facts.is_up(each)]
    leader = _leader(ours)
    tolerates = _tolerates(facts, ours)
    led = any(each.has_leader for each in leader_witnesses(ours))
    summary = headline = "the cluster cannot be reached"
    if up:
        state = leader, led, len(up), len(facts.members), tolerates
        summary = _summary(*state)
        headline = _headline(*state)
    complete = facts.listed and all(each.answers for each in up)
    return Verdict(summary, headline, leader, tolerates, complete, findings)


def _behind_proxies(facts: Facts) -> Verdict:
    """The verdict if only gRPC proxies respond, which hide the members from all checks."""
    findings = _proxy_findings(facts, Severity.WARNING)
    findings += [("members", finding) for finding in consensus.members(facts)]
    if not any(each.has_leader for each in facts.proxies):
        text = "no member with a leader has answered through the proxy"
        findings.insert(0, ("leader", Finding(Severity.CRITICAL, text)))
    summary = "the members behind the proxy were not examined"
    return Verdict(summary, summary, leader="", tolerates=None, complete=False, findings=findings)


def _proxy_findings(facts: Facts, severity: Severity) -> list[tuple[str, Finding]]:
    advice = "name the members themselves in `--endpoints`"
    texts = (f"{each.name} is a gRPC proxy, which hides the members" for each in facts.proxies)
    return [("members", Finding(severity, text, advice)) for text in texts]


def _own_members(facts: Facts) -> list[MemberFacts]:
    """The listed members, except those at whose address a member of another cluster responds."""
    first = next(iter((*facts.asked, *facts.answering)), None)
    return [each for each in facts.members if not (first and each.is_stranger_to(first))]


def _summary(leader: str, led: bool, up: int, members: int, tolerates: int | None) -> str:
    parts = [f"{leader} leads" if leader else "there is a leader" if led else "no leader"]
    parts.append(f"{up} of {members} members {'is' if up == 1 else 'are'} up")
    if led and tolerates is not None:
        parts.append(f"the cluster survives {_failures(tolerates) if tolerates else 'no failure'}")
    return "; ".join(parts)


def _headline(leader: str, led: bool, up: int, members: int, tolerates: int | None) -> str:
    parts = [f"leader: {leader}" if leader else "leader elected" if led else "no leader"]
    parts.append(f"{up}/{members} members up")
    if led and tolerates is not None:
        parts.append(f"tolerates {_failures(tolerates)}" if tolerates else "no fault tolerance")
    return "; ".join(parts)


def _failures(count: int) -> str:
    return "1 more failure" if count == 1 else f"{count} more failures"


def _leader(members: list[MemberFacts]) -> str:
    """The leader's name according to the member with the highest term."""
    knowing = [each for each in leader_witnesses(members) if each.leader]
    if not knowing:
        return ""
    leader = max(knowing, key=lambda each: each.status.raftTerm if each.status else 0).leader
    return next((each.name for each in members if leader == each.member.ID), f"{leader:x}")


def _tolerates(facts: Facts, ours: list[MemberFacts]) -> int | None:
    if not facts.listed:
        # Without the member list the voters are unknown: metrics do not say which peers are
        # learners.
        return None
    voters = [each for each in facts.members if not each.member.isLearner]
    if any(facts.is_up(each) and not each.answers for each in voters):
        # The number of working voters is unknown if one is connected to its peers but does not
        # respond to the doctor. It may be hung, because a hung member stays connected for a while.
        return None
    working = [each for each in ours if each.has_leader and not each.member.isLearner]
    return max(0, len(working) - (len(voters) // 2 + 1))
