"""What the trial prints: sums by topology, and each history in which a release falls short."""

from tests.links.contract import is_covered
from tests.links.histories import TOPOLOGY_WEIGHTS
from tests.links.verdicts import CONTRACT

LEGEND = """\
For each release, in the first runs: leases and terms lost, calls failed, the longest lag of a
watch, and connections. After the bar: histories that break the contract, and that are worse than
with an earlier release."""


def print_sums(verdicts, names):
    print(LEGEND)
    print(f"{'histories (covered)':22}" + "".join(f"{name:>29}" for name in names))
    for topology in (*TOPOLOGY_WEIGHTS, "all"):
        chosen = [each for each in verdicts if topology in (each.history.topology, "all")]
        covered = [each for each in chosen if is_covered(each.history)]
        cells = "".join(_cell(chosen, name) for name in names)
        print(f"{topology:12}{len(chosen):4} ({len(covered):3}){cells}")


def _cell(verdicts, name):
    outcomes = [each.runs[0][name] for each in verdicts]
    lost = [each for each in outcomes if each.is_lost]
    failed_calls = sum(each.failed_calls for each in outcomes)
    lag = max((each.lag for each in outcomes), default=0)
    connections = sum(each.connections for each in outcomes)
    broken = [each for each in verdicts if CONTRACT in each.shortfalls(name)]
    worse = [each for each in verdicts if set(each.shortfalls(name)) - {CONTRACT}]
    sums = f"{len(lost):7}{failed_calls:5}{lag:4.0f}{connections:5}"
    return f"{sums} |{len(broken):3}{len(worse):3}"


def print_shortfalls(verdicts):
    for verdict in verdicts:
        if not any(map(verdict.shortfalls, verdict.names)):
            continue
        print(f"#{verdict.history.number} {verdict.history}")
        for name, outcome in verdict.runs[-1].items():
            short = " and ".join(verdict.shortfalls(name))
            print(f"    {name}: {outcome}" + (f", short of {short}" if short else ""))


def print_timelines(verdict):
    coverage = "covered" if is_covered(verdict.history) else "not covered"
    print(f"{verdict.history} | {coverage} by the contract")
    for name, outcome in verdict.runs[0].items():
        print(f"\n{name}: {outcome}", *outcome.timeline, sep="\n")
    print()
