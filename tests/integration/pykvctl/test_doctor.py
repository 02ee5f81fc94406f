"""pykvctl doctor and `/doctor` on a cluster that loses one member after the other."""

import asyncio
import json
from io import BytesIO
from urllib.request import Request, urlopen

from pykvctl.session import Session
from pykvctl.tasks.console import LocalConsole
from pykvctl.tasks.examination import Examination
from pykvctl.terminal.streams import Streams
from tests.harness import wait_until
from tests.harness.ports import free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.pykvctl.runner import run_cli


def doctor(url, *flags):
    out, _, status = run_cli(["--endpoints", url, "doctor", "-w", "json", *flags], {})
    return json.loads(out) | {"exit": status}


def page(url, token=None):
    request = Request(f"{url}/doctor", headers={"Authorization": token} if token else {})
    with urlopen(request, timeout=30) as answer:
        return json.load(answer)


def texts(verdict):
    return "\n".join(finding["text"] for finding in verdict["findings"])


def test_from_well_to_leaderless():
    with clustered() as cluster:
        cluster.start()
        leader, (first, second) = cluster.leader(), cluster.followers()
        wait_until(lambda: doctor(first.url) == page(first.url) | {"exit": 0}, "equal verdicts")
        assert doctor(first.url)["summary"].endswith("are up; the cluster survives 1 more failure")

        second.kill()
        down = f"{second.name} is down (unreachable for "
        wait_until(lambda: down in texts(page(first.url)), "the member to miss the other")
        wait_until(lambda: doctor(first.url)["exit"] == 1, "a warning")
        found = doctor(f"{second.url},{first.url}")
        assert (found["tolerates"], found["complete"], texts(found).count("refused")) == (
            0,
            True,
            1,
        )
        assert down in texts(found)

        for words in ("user add root:secret", "auth enable"):
            assert run_cli(["--endpoints", first.url, *words.split()], {})[2] == 0
        request = Request(
            f"{first.url}/v3/auth/authenticate", b'{"name":"root","password":"secret"}'
        )
        with urlopen(request, timeout=30) as answer:
            token = json.load(answer)["token"]
        assert doctor(first.url, "--user=root:secret", "--dial-timeout=20s")["complete"]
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


def test_any_server_and_the_local_console(server):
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


def test_no_server():
    endpoint = f"127.0.0.1:{free_port()}"
    out, err, status = run_cli(["--endpoints", endpoint, "doctor"], {})
    assert (err, status) == (b"", 2)
    assert out.startswith(b"critical\tcluster\tthe cluster cannot be reached\n")
    assert f"no answer from the endpoint {endpoint}: connection refused" in out.decode()
