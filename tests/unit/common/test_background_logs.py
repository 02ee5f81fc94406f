"""Log lines whose output stalls or fails."""

import json
import threading

import pytest

from pykvd.common.logs import background, get_logger, open_log
from tests.harness import wait_until
from tests.harness.pipe import Pipe

_log, _audit = get_logger(), get_logger("audit")


@pytest.fixture
def pipe(tmp_path, monkeypatch):
    monkeypatch.setattr(background, "ORDINARY_BYTES", 2000)
    monkeypatch.setattr(background, "AUDIT_BYTES", 2000)
    with Pipe(tmp_path / "pipe") as made:
        yield made


def test_a_blocked_log_pipe_drops_and_counts_lines_but_still_gets_the_final_fatal_line(pipe):
    with open_log(outputs=[pipe.path], background=True):
        for number in range(100):
            _log.info("ordinary", n=number)
            _audit.info("asked here", n=number, peer="client")
            _audit.info("asked elsewhere", n=number, peer="")
        _log.fatal("last words", n=100)
        dropped = background.dropped_lines()
        reader = threading.Thread(target=pipe.read_until, args=["last words"])
        reader.start()
    reader.join()
    lines = list(map(json.loads, pipe.read().splitlines()))
    reports = [each for each in lines if each["msg"] == background.DROPPED]
    numbers = [each["n"] for each in lines if "n" in each]
    texts = [each["msg"] for each in lines]
    assert 0 < dropped == sum(each["lines"] for each in reports) == 301 - len(numbers)
    assert sum(each["audit-lines"] for each in reports) == 100 - texts.count("asked elsewhere")
    assert numbers == sorted(numbers)
    assert texts.count("asked elsewhere") < texts.count("asked here") == 100
    assert texts[-1] == "last words"


def test_a_full_disk_drops_and_counts_log_lines_without_printing_errors(capsys):
    with open_log(outputs=["/dev/full"], background=True):
        _log.info("lost")
        wait_until(lambda: background.dropped_lines() == 1, "the count")
    assert capsys.readouterr().err == ""
