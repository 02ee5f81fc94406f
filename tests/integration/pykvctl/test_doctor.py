"""pykvctl doctor and `/doctor` on a cluster that loses one member after the other."""

import asyncio
import json
from io import BytesIO

import pytest

from pykvctl.session import Session
from pykvctl.tasks.console import LocalConsole
from pykvctl.tasks.examination import Examination
from pykvctl.terminal.streams import Streams
from tests.harness import PYKVD, running, wait_until
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.harness.ports import free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import BY_LOAD, log_in, page, texts
from tests.integration.http.serving import get
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


def doctor(url, *flags):
    out, _, status = run_cli(
        ["--endpoints", url, "doctor", "--dial-timeout=20s", "-wjson", *flags], {}
    )
    return json.loads(out) | {"exit": status}


def steady(verdict):
    """What the load of the machine does not change."""
    findings = [each for each in verdict["findings"] if each["check"] not in BY_LOAD]
    return verdict | {"findings": findings, "status": None, "exit": None}


def test_doctor_reports_each_stage_as_a_cluster_loses_members_and_quorum():
    with clustered() as cluster:
        cluster.start()
        leader, (first, second) = cluster.leader(), cluster.followers()
        wait_until(lambda: steady(doctor(first.url)) == steady(page(first.url)), "equal verdicts")
        assert doctor(first.url)["summary"].endswith("are up; the cluster survives 1 more failure")

        second.kill()
        down = f"{second.name} is down (unreachable for "
        wait_until(lambda: down in texts(page(first.url)), "the member to miss the other")
        wait_until(lambda: doctor(first.url)["exit"] == 1, "a warning")
        found = doctor(f"{second.url},{first.url}")
        assert (
            found["tolerates"],
            found["complete"],
            texts(found).count("connection refused"),
        ) == (
            0,
            True,
            1,
        )
        assert down in texts(found)

        for words in ("user add root:secret", "auth enable"):
            assert run_cli(["--endpoints", first.url, *words.split()], {})[2] == 0
        token = log_in(first.url, "root", "secret")
        assert doctor(first.url, "--user=root:secret")["complete"]
        assert page(first.url, token)["complete"]
        for anonymous in (doctor(first.url), page(first.url), page(first.url, "wrong.1")):
            assert not anonymous["complete"]
            assert "2 of 3 members are up" in anonymous["summary"]
            assert second.name not in texts(anonymous)

        leader.kill()
        reason = "no leader: 1 of 3 members answers"
        wait_until(lambda: reason in texts(page(first.url)), "the loss of the leader")
        found = doctor(first.url, "--user=root:secret")
        assert (found["status"], found["exit"]) == ("critical", 2)
        assert reason in texts(found)
        out, err, _ = run_cli(
            ["--endpoints", first.url, "--user=root:secret", "--dial-timeout=500ms", "top"], {}
        )
        assert (out, reason in err.decode()) == (b"", True)


def test_doctor_and_the_local_console_give_the_same_summary_of_a_server(server):
    found = doctor(server.url)
    assert found["summary"].endswith(
        " leads; 1 of 1 members is up; the cluster survives no failure"
    )
    assert "left below the quota" in texts(found)
    session = Session(Streams(BytesIO(), BytesIO(), BytesIO()), {}, {"endpoints": [server.url]})

    def examine(token):
        return Examination(session.client, session.flags, token).collect()

    async def through_the_console():
        console = LocalConsole([], examine)
        try:
            address = await console.listen(0)
            return await asyncio.to_thread(page, address.removesuffix("/ui/"))
        finally:
            await console.close()
            session.close()

    assert asyncio.run(through_the_console())["summary"] == found["summary"]


def test_doctor_prints_a_short_headline_on_a_terminal_and_a_full_summary_into_a_pipe(server):
    words = ["--endpoints", server.url, "doctor"]
    assert b"1/1 members up; no fault tolerance" in on_pty(words, {}, None)
    assert b"1 of 1 members is up; the cluster survives no failure" in run_cli(words, {})[0]


def test_doctor_and_metrics_history_refuse_a_time_window_out_of_range():
    with running(PYKVD) as own:
        for window in ("0", "-1", "301", "nan", "x"):
            out, err, status = run_cli(
                ["--endpoints", own.url, "doctor", f"--window={window}s"], {}
            )
            assert (out, b"--window" in err, status != 0) == (b"", True, True)
            answer = get(own.endpoint, f"/metrics/history?window={window}")
            assert (answer.status, b"at most 300 seconds" in answer.body) == (400, True)


def test_doctor_reports_an_unreachable_cluster_as_critical():
    endpoint = f"127.0.0.1:{free_port()}"
    out, err, status = run_cli(["--endpoints", endpoint, "doctor"], {})
    assert (err, status) == (b"", 2)
    assert out.startswith(b"critical\tcluster\tthe cluster cannot be reached\n")
    assert f"no answer from the endpoint {endpoint}: connection refused" in out.decode()


@pytest.mark.parametrize(
    "intermediary",
    [Intermediary.GRPC_PROXY, pytest.param(Intermediary.ETCD_PROXY, marks=pytest.mark.etcd)],
)
def test_doctor_identifies_a_grpc_proxy_endpoint_instead_of_reporting_a_dead_member(intermediary):
    with running(PYKVD) as server, in_front_of([server.endpoint], intermediary) as proxy:
        alone = doctor(proxy.endpoint)
        beside = doctor(f"{proxy.endpoint},{server.endpoint}")

    assert (alone["exit"], alone["complete"]) == (1, False)
    assert alone["summary"] == "the members behind the proxy were not examined"
    (finding,) = alone["findings"]
    assert finding["text"] == f"{proxy.endpoint} is a gRPC proxy, which hides the members"
    assert "`--endpoints`" in finding["advice"]
    assert beside["complete"]
    assert "1 of 1 members is up" in beside["summary"]
    assert finding | {"severity": "note"} in beside["findings"]


@pytest.mark.etcd
def test_unauthenticated_doctor_via_etcds_proxy_warns_and_turns_critical_if_the_member_dies():
    with (
        running(PYKVD) as server,
        in_front_of([server.endpoint], Intermediary.ETCD_PROXY) as proxy,
    ):
        for words in ("user add root:secret", "auth enable"):
            assert run_cli(["--endpoints", server.url, *words.split()], {})[2] == 0
        assert doctor(proxy.endpoint)["status"] == "warning"
        server.kill()
        assert doctor(proxy.endpoint, "--dial-timeout=1s")["status"] == "critical"
