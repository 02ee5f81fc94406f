"""doctor: whether the cluster is healthy, and what to do if it is not."""

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from pykvctl.errors import BadArgumentsError, CommandError, ExitCode, ReportedError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks.examination import Examination
from pykvctl.terminal.fancy import present
from pykvctl.terminal.hints import hint_about
from pykvd.common.flags.values import DURATION, LIST, STRING
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.quoting import quote, visible
from pykvd.doctor.checks import CHECKS
from pykvd.doctor.findings import Severity
from pykvd.doctor.verdict import Verdict, judge
from pykvd.doctor.windows import WINDOW_S

if TYPE_CHECKING:
    from rich.console import Console

STYLES = {
    Severity.OK: "green",
    Severity.NOTE: "cyan",
    Severity.WARNING: "yellow",
    Severity.CRITICAL: "bold red",
}
#: The exit status for each severity of the verdict, by the convention of monitoring plugins.
STATUSES = {Severity.WARNING: ExitCode.ERROR, Severity.CRITICAL: ExitCode.BAD_CONNECTION}


@command(
    "doctor",
    usage="doctor",
    short_help="Checks the cluster's health, and suggests fixes",
    help="Works without a leader. Without credentials it uses only /health and /metrics.\n"
    "The exit status is 0 if healthy, 1 for warnings, and 2 for critical findings.",
)
@flag(
    "--window",
    type=DURATION,
    default=int(WINDOW_S * SECOND),
    help="Time window for latencies and failures; tripled for elections",
)
@flag(
    "--accept",
    type=LIST,
    default=[],
    help="Check whose warnings do not count for the exit status; repeatable",
)
@flag("--look-up", type=STRING, default="", help="Print the name behind a code in the metrics")
def doctor(session: Session, args: list[str], window: int, accept: list[str], look_up: str) -> None:
    """Examine all members and print the verdict."""
    if args:
        raise BadArgumentsError("doctor command accepts no arguments")
    if not SECOND <= window <= WINDOW_S * SECOND:
        raise BadArgumentsError("--window must be between 1s and 5m")
    checks = sorted(check.__name__ for check in CHECKS)
    for name in accept:
        if name not in checks:
            raise BadArgumentsError(f"--accept: {quote(name)} is none of {', '.join(checks)}")
    examination = Examination(session.anonymous_client, session.flags, window_s=window / SECOND)
    facts = examination.collect(session.credentials)
    if look_up:
        _print_name(session, look_up, examination.names)
        return
    verdict = judge(facts)
    present(
        session,
        lines=lambda: ("\t".join(row).rstrip() for _, row in _rows(verdict, verdict.summary)),
        value=verdict.value,
        draw=lambda console: _draw(console, verdict),
    )
    hint_about(session.streams, (finding.text for _, finding in verdict.findings))
    warned = {check for check, finding in verdict.findings if finding.severity == Severity.WARNING}
    if verdict.status == Severity.CRITICAL or warned.difference(accept):
        raise ReportedError(STATUSES[verdict.status])


def _print_name(session: Session, code: str, names: dict[str, str]) -> None:
    if code not in names:
        raise CommandError(
            f"no member has told a name for {quote(code)}: log in as root; codes change with "
            "root's password"
        )
    session.printer.report([visible(names[code])], {"code": code, "name": names[code]})


def _rows(verdict: Verdict, summary: str) -> Iterator[tuple[Severity, tuple[str, str, str, str]]]:
    """Yield the report's rows (severity, check, text, advice), beginning with the summary."""
    yield verdict.status, (verdict.status.name.lower(), "cluster", visible(summary), "")
    for check, (severity, text, advice) in verdict.findings:
        yield severity, (severity.name.lower(), check, visible(text), visible(advice))


def _draw(console: "Console", verdict: Verdict) -> None:
    from rich.text import Text  # noqa: PLC0415

    rows = [*_rows(verdict, verdict.headline)]
    indent = max(len(cells[0]) for _, cells in rows) + 2
    for severity, (word, check, text, advice) in rows:
        head = Text(word.upper().ljust(indent), STYLES[severity])
        style = "bold" if check == "cluster" else ""
        line = Text.assemble(head, (_wrapped(text, indent, console.width), style))
        if advice:
            line.append(f"\n{' ' * indent}{_wrapped(f'-> {advice}', indent, console.width)}")
            line.highlight_regex("`[^`]*`", "cyan")
        console.print(line, soft_wrap=True)


def _wrapped(text: str, indent: int, width: int) -> str:
    """Break lines between words, but not within a command, which may be copied."""
    lines: list[str] = []
    for word in re.findall(r"(?:`[^`]*`|\S)+", text):
        if lines and indent + len(lines[-1]) + len(word) < width:
            lines[-1] += f" {word}"
        else:
            lines.append(word)
    return ("\n" + " " * indent).join(lines)
