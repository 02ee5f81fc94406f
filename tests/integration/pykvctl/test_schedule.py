"""`pykvctl schedule` reports the schedules that the library runs, on pykvd and on etcd."""

import json
import os
import threading
from datetime import UTC, datetime
from socket import gethostname
from typing import NamedTuple
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.pykvctl.runner import run_cli

CENTURY = 36_500 * 86_400
PROCESS = f"{gethostname()} (pid {os.getpid()})"


class Result(NamedTuple):
    stdout: bytes
    stderr: bytes
    status: int


@pytest.fixture(scope="module")
def client(server):
    with pykvd.Client(server.endpoint, timeout=60) as client:
        yield client


@pytest.fixture
def name():
    return f"schedules/{uuid4().hex}"


@pytest.fixture
def schedule(server):
    start = "--endpoints", server.endpoint, "--command-timeout=60s", "schedule"
    return lambda *words: Result(*run_cli([*start, *words], {}))


def facts(result):
    return dict(line.split("\t") for line in result.stdout.decode().splitlines())


def run_once(client, name, function=lambda: None, **options):
    stop = threading.Event()
    client.schedule(name, CENTURY, lambda *_: (stop.set(), function()), stop=stop, **options)


def test_status_shows_a_run_while_it_is_under_way_and_afterwards(client, schedule, name):
    seen = []
    run_once(client, name, lambda: seen.append(facts(schedule("status", name))))
    after = facts(schedule("status", name))
    assert seen[0]["running"].startswith("yes, since 20")
    assert seen[0]["running"].endswith(f" on {PROCESS}")
    assert (seen[0]["last run"], seen[0]["next run"]) == ("never", after["next run"])
    assert float(after.pop("duration").removesuffix("s")) > 0
    assert datetime.fromisoformat(after.pop("last run")) <= datetime.now(UTC)
    assert after == {
        "name": name,
        "expression": "every 876000h (UTC)",
        "host": PROCESS,
        "error": "-",
        "running": "no",
        "next run": "2069-12-07T00:00:00+00:00",
    }


def test_status_shows_an_error_as_text_without_the_password_of_its_url(client, schedule, name):
    def fail():
        raise OSError("smtp://shop:hunter2@mail\x1b[2J\n")

    run_once(client, f"{name}/default", fail, attempts=1)
    assert facts(schedule("status", f"{name}/default"))["error"].startswith("OSError (the message")
    run_once(client, name, fail, attempts=1, store_messages=True)
    found = facts(schedule("status", name))
    assert found["error"] == r"OSError: smtp://***@mail\x1b[2J"
    assert (found["attempts"], found["last success"]) == ("1", "never")
    assert found["next run"] == "2069-12-07T00:00:00+00:00"


def test_status_shows_an_interrupted_run_as_overdue(client, schedule, name):
    def interrupt():
        raise SystemExit

    with pytest.raises(SystemExit):
        run_once(client, name, interrupt)
    found = facts(schedule("status", name))
    assert "has not reported its end" in found["error"]
    assert found["next run"].endswith("(overdue)")


def test_list_shows_waiting_and_old_schedules_but_no_foreign_keys(client, schedule, name):
    stop = threading.Event()
    options = {"tz": ZoneInfo("Asia/Tokyo"), "stop": stop}
    call = threading.Thread(
        target=client.schedule, args=(f"{name}/new", "@yearly", print), kwargs=options
    )
    call.start()
    try:
        wait_until(lambda: client.get(f"{name}/new/last-run"), "the record", 60)
    finally:
        stop.set()
        call.join()
    old = '{"format": 1, "period": "2020-01-01T03:00:00+00:00", "host": "a", "pid": 7}'
    client.put_many({f"{name}/old/last-run": old, f"{name}/other/last-run": "yesterday"})
    client.queue(f"{name}/no-schedule").put_many(["job"] * 2100)  # more than a page
    lines = schedule("list", f"{name}/").stdout.decode().splitlines()
    new, old = (line.split("\t")[1:] for line in lines)
    assert new[:-1] == ["0 0 1 1 * (Asia/Tokyo)", "never", "-", "-", "-", "no"]
    assert new[-1].endswith("-01-01T00:00:00+09:00")
    assert old == ["-", "2020-01-01T03:00:00+00:00", "a (pid 7)", "-", "-", "no", "-"]
    everything = json.loads(schedule("list", "-w", "json").stdout)["schedules"]
    assert {each["name"]: each for each in everything}[f"{name}/old"]["last_run"]["pid"] == 7
    assert b"NEXT RUN" in schedule("list", name, "-w", "table").stdout
    assert b"another program" in schedule("status", f"{name}/other").stderr


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["status", "missing"], b"there is no schedule"),
        (["status"], b"needs the name"),
        (["list", "a", "b"], b"at most one prefix"),
    ],
)
def test_a_wrong_name_is_an_error(schedule, words, text):
    result = schedule(*words)
    assert result.status
    assert text in result.stderr
