"""Errors that reach an event loop, and the check of every server's output for them."""

import asyncio
import json
from functools import partial

import pytest

from pykvd.common.logs import open_log
from pykvd.common.logs.unhandled import new_event_loop
from tests.harness import stray

LINE = '{"level":"info","ts":"2026-01-01T00:00:00.000000Z","msg":"starting"}\n'


def taken():
    lines, stray.found[:] = stray.found[:], []
    return lines


def test_an_error_in_a_callback_is_one_log_line_without_its_arguments(tmp_path, capfd):
    def fail(_password):
        raise LookupError("a fault")

    async def main():
        asyncio.get_running_loop().call_soon(partial(fail, "secret"))
        await asyncio.sleep(0)

    path = tmp_path / "log"
    with open_log(outputs=[str(path)]), asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(main())
    line = json.loads(path.read_text())
    assert (line["level"], line["msg"], line["error"]) == ("error", stray.UNHANDLED, "a fault")
    assert "in fail" in line["stacktrace"]
    assert "secret" not in path.read_text()
    assert capfd.readouterr().err == ""
    assert len(taken()) == 1
    stray.check_output(LINE + path.read_text())
    assert len(taken()) == 1


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (LINE + LINE[:20], []),
        ("flag provided but not defined: -x\n", []),
        (LINE + "a warning\n" + LINE, ["a warning"]),
        ("Traceback\n", ["Traceback"]),
    ],
)
def test_the_harness_detects_server_output_that_is_not_a_structured_log_line(output, expected):
    stray.check_output(output)
    assert taken() == expected
