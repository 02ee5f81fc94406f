"""`/health`, `/livez` and `/readyz`."""

from __future__ import annotations

import json
from functools import partial
from typing import TYPE_CHECKING

from pykvd.api.http.checks import ADVICE, DISK, CheckError, HealthChecks, run_checks
from pykvd.net.http import Exchange, Handler, Head, Response
from pykvd.net.http.message import TEXT, method_not_allowed, not_found, text_response
from pykvd.net.http.tasks import async_handler
from pykvd.store.mvcc.errors import CORRUPT_TEXT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from pykvd.api.metrics import HealthCounts

NO_LEADER = "RAFT NO LEADER"

_Checks = dict[str, "Callable[[], Awaitable[None]]"]


def health_routes(
    checks: HealthChecks, counts: HealthCounts, warning: Callable[[], str] = str
) -> dict[str, Handler]:
    """Return the health endpoints by path. `counts` counts their responses.

    `/health` shows the text that `warning` returns.
    """
    routes = {"/health": async_handler(partial(_health, checks, counts, warning))}
    for root, group in (("livez", checks.live), ("readyz", checks.ready)):
        probe = async_handler(partial(_probe, root, group, counts))
        routes[f"/{root}"] = probe
        routes[f"/{root}/"] = probe
    return routes


async def _health(
    checks: HealthChecks, counts: HealthCounts, warning: Callable[[], str], exchange: Exchange
) -> Response:
    """Serve `/health`: JSON, whatever the content type says, with status 503 for a problem.

    `verbose` adds advice about active alarms, and the state of backups.
    """
    head = exchange.head
    if head.method != "GET":
        return method_not_allowed("GET")
    response = await health_report(checks, head.parameters, warning())
    counts.answered(healthy=not response["reason"])
    body = json.dumps(response, separators=(",", ":"))
    if response["reason"]:
        return text_response(503, body + "\n")
    return Response(200, (("Content-Type", TEXT),), body.encode())


async def health_report(
    checks: HealthChecks, parameters: Mapping[str, list[str]], warning: str = ""
) -> dict[str, object]:
    """Return the JSON value of `/health` for a query with these parameters."""
    reason = await _reason(checks, parameters)
    response: dict[str, object] = {"health": "false" if reason else "true", "reason": reason}
    if reason == NO_LEADER:
        response["detail"] = checks.leaderless()
    if warning:
        response["warning"] = warning
    if "verbose" in parameters:
        response["advice"] = [
            ADVICE[name].format(member=member) for member, name in checks.alarms() if name in ADVICE
        ]
        if backups := checks.backups():
            response["backups"] = backups
    return response


async def _reason(checks: HealthChecks, parameters: Mapping[str, list[str]]) -> str:
    """Return the first health problem, in etcd's order of checks, or an empty text."""
    alarms = checks.alarms(exclude=parameters.get("exclude", ()))
    if alarms:
        return f"ALARM {alarms[0][1]}"
    if checks.is_corrupt and "CORRUPT" not in parameters.get("exclude", ()):
        return CORRUPT_TEXT
    local = parameters.get("serializable", [""])[0] == "true"
    if not local and not checks.has_leader:
        return NO_LEADER
    try:
        await (checks.read_locally() if local else checks.read_through_the_leader())
    except CheckError as error:
        return f"RANGE ERROR:{error}"
    return ""


async def _probe(root: str, group: _Checks, counts: HealthCounts, exchange: Exchange) -> Response:
    """Serve `/livez` or `/readyz`, with all checks or the one that the path names."""
    head = exchange.head
    if head.method != "GET":
        return method_not_allowed("GET")
    wanted = _wanted(root, group, head)
    if wanted is None:
        return not_found()
    outcomes = await run_checks(wanted)
    for name, failure in outcomes.items():
        counts.checked(root, name, ok=not failure)
    lines = [
        f"[-]{name} failed: {failure}" if failure else f"[+]{name} ok"
        for name, failure in outcomes.items()
        if failure or name != DISK or head.path.endswith(DISK)
    ]
    if any(outcomes.values()):
        return text_response(503, "\n".join(lines) + "\n\n")
    verbose = "verbose" in head.parameters
    return text_response(200, "".join(f"{line}\n" for line in lines if verbose) + "ok\n")


def _wanted(root: str, group: _Checks, head: Head) -> _Checks | None:
    name = head.path.removeprefix(f"/{root}").removeprefix("/")
    if not name:
        excluded = head.parameters.get("exclude", ())
        return {name: check for name, check in group.items() if name not in excluded}
    return {name: group[name]} if name in group else None
