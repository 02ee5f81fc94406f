"""Every command passes over members that accept connections and never answer."""

import shlex
from contextlib import ExitStack
from socket import create_server

import pytest

import pykvd
from tests.harness import PYKVD, running
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli

#: One command for each kind of first step, and a part of its output.
COMMANDS = {
    "get k": "v",
    "put a b": "OK",
    "increment n": "",
    "lease grant 60": "granted",
    "lease keep-alive --once {lease:x}": "keepalived",
    "watch k --rev=1": "PUT",
    "member list": "started",
    "member update {member:x} --peer-urls={peer}": "updated",
    "move-leader {member:x}": "transferred",
    "endpoint status --cluster": "true",
    "alarm list": "",
    "auth status": "Authentication Status",
    "tree": "k",
    "history k": "v",
    "lock l -- true": "",
    "compaction --physical {revision}": "compacted",
    "migrate-from {all} --skip-v2 --data-dir={home}/copy {source_login}": "restored to",
}
IN_CI = {"get k", "lease grant 60"}
#: Tried in turn, the frozen endpoints would take all of this time.
TIMEOUTS = "--dial-timeout=10s --command-timeout=10s"


@pytest.fixture(scope="module", params=["", "--user=root:secret"])
def site(request):
    """The flags of a command, and a server that is listed behind five frozen ones."""
    with ExitStack() as stack:
        server = stack.enter_context(running(PYKVD, ["--bcrypt-cost=4"]))
        # The kernel accepts their connections, as it does for a stopped process.
        frozen = [stack.enter_context(create_server(("127.0.0.1", 0))) for _ in range(5)]
        endpoints = [f"127.0.0.1:{each.getsockname()[1]}" for each in frozen] + [server.endpoint]
        with pykvd.Client(server.endpoint, timeout=60) as client:
            client.put("k", "v")
            values = {
                "all": ",".join(endpoints),
                "home": server.home,
                "lease": client.lease(600).id,
                "member": client.maintenance.status().member_id,
                "peer": f"http://127.0.0.1:{server.peer_port}",
                "revision": 2,
                "source_login": request.param.replace("--", "--source-"),
            }
            if request.param:
                client.auth.add_user("root", "secret")
                client.auth.add_role("root")
                client.auth.grant_role("root", "root")
                client.auth.enable()
        yield f"--endpoints={values['all']} {TIMEOUTS} {request.param}", values


@pytest.mark.parametrize(
    "line",
    [pytest.param(each, marks=() if each in IN_CI else pytest.mark.long) for each in COMMANDS],
)
def test_each_command_fails_over_from_frozen_endpoints_to_a_responsive_endpoint(site, line):
    flags, values = site
    wanted = COMMANDS[line].encode()
    goes_on = line.startswith(("watch", "migrate-from"))
    if line.startswith("migrate-from"):  # the endpoints are its source
        flags = flags.replace(values["all"], f"127.0.0.1:{free_port()}")
    words = shlex.split(f"{flags} {line.format(**values)}")
    out, errors, status = run_cli(words, {}, enough=lambda out: goes_on and wanted in out)
    assert wanted in out, errors
    assert goes_on or (status, errors) == (0, b"")
