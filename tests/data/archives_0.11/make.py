"""Makes archives whose last label goes back. Run it with the Python of 0.11.1:

    python -P tests/data/archives_0.11/make.py

Three members with one clock are stopped: a follower, and then the other two at once. The follower
dates its log by the leader's confirmation. The others lack a majority, and date theirs by the last
write. `expected.json` has, for each archive, a time after each write and the value of that time.
"""

import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pykvd
from pykvd.store.archive.objects import Archive

HERE = Path(__file__).resolve().parent
#: Seconds from the last write to the stop: less and more than clocks may differ.
IDLE_SECONDS = {"stopped_soon": 3, "stopped_late": 13}


def free_url() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


def start(home: str, place: Path) -> dict[str, subprocess.Popen]:
    """The members by their client URLs."""
    peers = {name: free_url() for name in "abc"}
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    members = {}
    for name, peer in peers.items():
        url = free_url()
        flags = [f"--name={name}", f"--initial-cluster={cluster}", f"--data-dir={home}/{name}"]
        flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        flags += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        flags += [f"--backup-to={place}", "--backup-lag=60s", "--log-level=error"]
        members[url] = subprocess.Popen([sys.executable, "-Pm", "pykvd", *flags])
    return members


def is_leader(url: str) -> bool:
    with pykvd.Client(url) as client:
        status = client.maintenance.status()
    return status.leader == status.member_id


def write_and_stop(home: str, place: Path, idle_seconds: int) -> dict[str, int]:
    members = start(home, place)
    times = {}
    with pykvd.Client(list(members), timeout=30, wait_for_server=True) as client:
        client.get("config")
        time.sleep(3)
        for value in ("good", "bad"):
            client.put("config", value)
            time.sleep(2)
            times[value] = time.time_ns()
    time.sleep(idle_seconds - 2)
    follower = members.pop(next(url for url in members if not is_leader(url)))
    follower.terminate()
    follower.wait()
    for member in members.values():
        member.terminate()
    for member in members.values():
        member.wait()
    return times


def make(place: Path, idle_seconds: int) -> dict[str, int]:
    """Try until the members end in an order that makes the last label go back."""
    while True:
        shutil.rmtree(place, ignore_errors=True)
        with tempfile.TemporaryDirectory() as home:
            times = write_and_stop(home, place, idle_seconds)
        (timeline,) = Archive.open(place).catalog().timelines
        if timeline.newest.until < max(each.name.until for each in timeline.objects):
            return times


if __name__ == "__main__":
    expected = {name: make(HERE / name, seconds) for name, seconds in IDLE_SECONDS.items()}
    (HERE / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
