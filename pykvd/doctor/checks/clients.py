"""Checks of what clients do: who keeps a member busy, and whose requests fail."""

from collections import Counter
from collections.abc import Iterator, Sequence

from pykvd.common.fairqueue import SECOND_COST, client_of
from pykvd.common.gotext.numbers import human_bytes
from pykvd.doctor.facts import Facts, MemberFacts
from pykvd.doctor.findings import Finding, Severity, lately, names
from pykvd.doctor.windows import Window
from pykvd.pb import pykvd_pb2 as pb

#: A member is busy if its event loop has work for this share of the time. The doctor then samples
#: which clients cause the load.
BUSY = 0.3
#: A member is overloaded if its event loop has work for this share of the time.
OVERLOADED = 0.7
#: A member is overloaded if this many bytes of writes wait to be proposed.
WAITING = 1 << 20
#: A client is named as the cause of the load only if it uses at least this share of a member's
#: capacity, and causes over half of the load.
GREEDY = 0.1
#: A gRPC method is reported if at least this share of its calls fails.
FAILING = 0.05
#: Fewer failed or slow calls than this are never reported.
FAILURES = 20
#: The gRPC status codes that point to a fault of the server rather than of the request.
SERVER_CODES = (
    *("Unknown", "FailedPrecondition", "ResourceExhausted", "Internal", "Unavailable"),
    *("DataLoss", "DeadlineExceeded"),
)
#: Failed proposals are reported from this rate on, per second.
FAILED_PROPOSALS = 5
#: Slow applies are reported from this rate on, per second.
SLOW_APPLIES = 0.1

#: The `Overview.Top` requests that sample the load by client and by user, for `Facts.usage`.
USAGE_REQUESTS = {
    "client": pb.TopRequest(by=pb.TopRequest.CLIENT, milliseconds=1000, limit=1000),
    "user": pb.TopRequest(by=pb.TopRequest.USER, milliseconds=1000, limit=1000),
}


def is_busy(member: MemberFacts, share: float = BUSY) -> bool:
    """Whether writes queue up at a member, or its event loop has work for `share` of the time."""
    ran = member.moment.rate("pykvd_loop_cpu_seconds_total")
    waited = member.moment.rate("pykvd_loop_cpu_wait_seconds_total")
    return (
        # Count the wait for a CPU as load only if the event loop also ran for some time. An idle
        # member on an overloaded machine waits much but hardly runs, and its clients are not to
        # blame.
        (ran + waited >= share and ran >= share / 10)
        or (member.metrics.value("pykvd_proposals_waiting_bytes") or 0) >= WAITING
    )


def load(facts: Facts) -> Iterator[Finding]:
    """Report members that are busy or overloaded, and the client that causes most of the load."""
    overloaded = [each for each in facts.members if is_busy(each, OVERLOADED)]
    busy = overloaded or list(filter(is_busy, facts.members))
    if not busy:
        return
    severity, state = (Severity.WARNING, "overloaded") if overloaded else (Severity.NOTE, "busy")
    text = f"{names(busy)} {'is' if len(busy) == 1 else 'are'} {state}"
    if greedy := "; ".join(filter(None, (_greedy(*each) for each in facts.usage.items()))):
        advice = "slow that client down or stop it; `pykvctl top --by prefix` shows its keys"
        yield Finding(severity, f"{text}: {greedy}", advice)
    elif overloaded and facts.usage:
        advice = "spread the clients over the members, or give the members faster CPUs"
        yield Finding(severity, f"{text}, by no single client", advice)
    elif overloaded:
        yield Finding(severity, text, "as root, `pykvctl top --by client` shows who causes that")


def _greedy(kind: str, rows: Sequence[pb.Usage]) -> str:
    """Describe the connection, host or user that causes most of a member's load; empty if none."""
    groups: dict[str, list[pb.Usage]] = {}
    for row in rows:
        # Rows in parentheses, such as "(no user)", stand for no single client.
        if not row.name.startswith("("):
            groups.setdefault(row.name, []).append(row)
            if kind == "client" and (host := client_of(row.name).tenant) != row.name:
                groups.setdefault(host, []).append(row)
    total = _cost(rows)
    found = [pair for pair in groups.items() if _cost(pair[1]) > max(GREEDY, total / 2)]
    if not found:
        return ""
    name, own = min(found, key=lambda pair: (len(pair[1]), -len(pair[0])))
    requests = sum(row.requests for row in own)
    size = sum(row.bytes for row in own)
    return (
        f"the {kind} {name} causes {_cost(own) / total:.0%} of the load "
        f"({requests} requests and {human_bytes(size)} a second)"
    )


def _cost(rows: Sequence[pb.Usage]) -> float:
    """The load of some clients in seconds of work, with bytes weighted as in fair scheduling."""
    return sum(row.time_us / 1e6 + row.bytes / SECOND_COST for row in rows)


def requests(facts: Facts) -> Iterator[Finding]:
    """Report calls and proposals that fail, and requests that take long to apply."""
    for each in facts.members:
        found = (list(_failures(each, window)) for window in each.recent(facts.window_s))
        yield from next(filter(None, found), ())


def _failures(member: MemberFacts, window: Window) -> Iterator[Finding]:
    where = f"on {member.name} {lately(window)}"
    advice = f"mend the other findings first; else read the log of {member.name}"
    calls: dict[str, Counter[str]] = {}
    for labels, count in window.counted.each("grpc_server_handled_total"):
        codes = calls.setdefault(labels.get("grpc_method", ""), Counter())
        codes[labels.get("grpc_code", "")] += int(count)
    for method, codes in calls.items():
        failed = sum(codes[code] for code in SERVER_CODES)
        if failed >= max(FAILURES, FAILING * codes.total()):
            code = max(SERVER_CODES, key=codes.__getitem__)
            text = f"{failed} of {codes.total()} {method} calls failed {where}, most with {code}"
            yield Finding(Severity.WARNING, text, advice)
    metric = "etcd_server_proposals_failed_total"
    if window.rate(metric) >= FAILED_PROPOSALS:
        yield Finding(Severity.WARNING, f"{window.total(metric):.0f} writes failed {where}", advice)
    metric = "etcd_server_slow_apply_total"
    if window.rate(metric) >= SLOW_APPLIES and window.total(metric) >= FAILURES:
        text = f"{window.total(metric):.0f} requests took long to apply or read {where}"
        advice = "`pykvctl slow` names them; have their clients use smaller ranges and transactions"
        yield Finding(Severity.WARNING, text, advice)
