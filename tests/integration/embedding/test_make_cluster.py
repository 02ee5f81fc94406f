"""Three members on one machine: `make cluster`, and the manual's loop with --join."""

import re
import signal
import socket
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from pykvd import Client
from tests.harness.ports import free_port
from tests.harness.wait import wait_until
from tests.integration.docs.samples import ROOT, sample


def command(ports: list[int]) -> list[str]:
    (module,) = re.findall(r"\ncluster:.*\n.* -m (\S+)", (ROOT / "Makefile").read_text())
    return [sys.executable, "-m", module, "--ports", *map(str, ports)]


def test_make_cluster_runs_three_members_with_one_log_until_interrupted(tmp_path: Path) -> None:
    ports, log = [free_port() for _ in range(6)], tmp_path / "log"
    for run, ending in enumerate((signal.SIGINT, signal.SIGTERM)):
        with (
            log.open("w") as file,
            subprocess.Popen(command(ports), cwd=tmp_path, stdout=file, stderr=file) as process,
        ):
            try:
                wait_until(lambda: "Ctrl-C" in log.read_text(), "the cluster", pause=0.05)
                (console,) = re.findall(r"console is at (\S+)", log.read_text())
                with build_opener(ProxyHandler({})).open(console) as page:
                    assert b"<html" in page.read()
                with Client(f"127.0.0.1:{ports[4]}", timeout=60) as client:
                    assert len(client.cluster.members()) == 3
                    client.put(f"run/{run}", "x")
                    assert client.count("run/", prefix=True) == run + 1
                process.send_signal(ending)
                process.send_signal(signal.SIGTERM)  # make passes on what the group got
                assert process.wait(60) == 0
            finally:
                process.kill()
        assert set(re.findall(r"\t(n\d): ", log.read_text())) == {"n1", "n2", "n3"}
        assert not re.search("Traceback|peer is unreachable", log.read_text())


#: Runs `make cluster`'s module; n3 starts only when the others have dialled it and elected.
LATE_MEMBER = """
from pykvd.embedded.__main__ import BackgroundCluster, main

def start(cluster, start=BackgroundCluster.start):
    cluster[0].begin()
    cluster[1].start()
    start(cluster)

BackgroundCluster.start = start
main()
"""


def test_make_cluster_warns_of_an_absent_peer_but_not_of_a_peer_that_starts_late(
    tmp_path: Path,
) -> None:
    absent, *ports = (str(free_port()) for _ in range(7))
    line, log = [sys.executable, "-c", LATE_MEMBER, "--ports", *ports], tmp_path / "log"
    with (
        log.open("w") as file,
        subprocess.Popen(line, cwd=tmp_path, stdout=file, stderr=file) as process,
    ):
        try:
            wait_until(lambda: "Ctrl-C" in log.read_text(), "the cluster", pause=0.05)
            with Client(f"127.0.0.1:{ports[0]}", timeout=60) as client:
                client.cluster.add([f"http://127.0.0.1:{absent}"], learner=True)
            warning = re.compile(r"peer is unreachable.*:(\d+): connection refused")
            wait_until(lambda: absent in warning.findall(log.read_text()), "the warning")
        finally:
            process.kill()
    assert set(warning.findall(log.read_text())) == {absent}


def test_make_cluster_fails_with_an_error_that_names_a_port_in_use(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    with socket.create_server(("127.0.0.1", ports[0])):
        done = subprocess.run(
            command(ports), cwd=tmp_path, capture_output=True, text=True, check=False
        )
    assert done.returncode == 1
    assert "--ports and an unused --data-dir" in done.stderr
    assert re.search(rf"^Error: .*{ports[0]}.*in use", done.stderr, re.MULTILINE)
    assert "Traceback" not in done.stderr
    assert not list(tmp_path.iterdir()), "members would remember these ports"


def test_the_manuals_shell_loop_with_join_starts_a_working_cluster(tmp_path: Path) -> None:
    script = f"PATH={Path(sys.executable).parent}:$PATH\n{sample('operating.md', '--join')}"
    ports = {f"{n}{port}": free_port() for n in "123" for port in (2379, 2380)}
    script = re.sub(r":(\d{5})", lambda match: f":{ports[match[1]]}", script)
    script = re.sub(r"\$\{n\}(\d+)", r"${ports[${n}\1]}", script)
    table = " ".join(f"[{written}]={free}" for written, free in ports.items())
    script = f"ports=({table}); trap 'kill $(jobs -p); wait' EXIT\n{script}"
    printed = subprocess.check_output(["bash", "-ec", script], cwd=tmp_path, text=True)
    assert printed == "OK\ngreeting\nhello\n"
