"""Processes of an application that form a cluster, and a start that waits for them in vain."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

import pykvd
from tests.harness import free_port, wait_until

APP = """
import sys

import pykvd

name, own, *everyone = sys.argv[1:]
config = pykvd.Config(
    name=name,
    data_dir=f"{name}.pykvd",
    listen_peer_urls=(pykvd.URL.parse(own),),
    initial_advertise_peer_urls=(pykvd.URL.parse(own),),
    join=tuple(everyone),
    bootstrap_expect=3,
)
with pykvd.serve(config, port=None, timeout=120) as server, server.client() as client:
    with client.register(f"processes/{name}"), client.mirror("processes/") as processes:
        for _ in sys.stdin:  # the application's own work
            processes.wait()
            print(*sorted(processes), flush=True)
"""


def peer_urls():
    return [f"http://127.0.0.1:{free_port()}" for _ in range(3)]


def test_application_processes_form_a_cluster_and_notice_when_one_exits(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    urls = peer_urls()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": tmp_path}
    with ExitStack() as exits:
        processes = []
        for name, url in zip("abc", urls, strict=True):
            command = [sys.executable, "app.py", name, url, *urls]
            processes.append(exits.enter_context(subprocess.Popen(command, **pipes)))
            exits.callback(processes[-1].kill)

        def seen_by(process):
            print(file=process.stdin, flush=True)
            return process.stdout.readline().split()

        wait_until(lambda: all(seen_by(each) == list("abc") for each in processes), "all three")
        processes[0].stdin.close()
        assert processes[0].wait(60) == 0
        wait_until(lambda: seen_by(processes[1]) == list("bc"), "the first to be gone")


@pytest.mark.parametrize("by_join", [True, False])
def test_a_start_that_times_out_without_a_quorum_names_the_missing_peers(tmp_path, by_join):
    urls = peer_urls()
    listed = ",".join(f"{name}={url}" for name, url in zip("abc", urls, strict=True))
    config = pykvd.Config(
        name="a",
        listen_peer_urls=urls[0],
        initial_advertise_peer_urls=urls[0],
        **({"join": urls, "bootstrap_expect": 3} if by_join else {"initial_cluster": listed}),
    )
    server = pykvd.serve(config, data_dir=tmp_path, port=None, timeout=3)
    with pytest.raises(TimeoutError, match="not serving after 3 s") as caught, server:
        pass
    assert urls[1] in str(caught.value)
    assert urls[2] in str(caught.value)
    assert not server.running
