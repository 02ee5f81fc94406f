"""The log line of a denied request tells an operator which permission is missing."""

import pytest

from tests.harness import PYKVD, wait_until
from tests.integration.pykvctl.runner import run_cli

RANGE = {"key": "routes", "range-end": "routet"}


@pytest.mark.parametrize("guarded", [PYKVD], indirect=True, ids=["pykvd"])
@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("get routes --prefix", RANGE),
        ("del routes --prefix", RANGE),
        ("watch routes --prefix", RANGE),
        ("get sessions/token", {"folder": "sessions/"}),
        ("put sessions/token v --ttl=60", {"folder": "sessions/"}),
        ("put --if-absent token v", {"folder": ""}),
    ],
)
def test_the_log_names_a_denied_range_but_only_the_folder_of_a_key(guarded, line, named):
    def denials():
        return [each for each in guarded.log() if each["msg"] == "request denied"]

    before = len(denials())
    flags = f"--endpoints={guarded.endpoint}", "--command-timeout=60s", "--dial-timeout=60s"
    run_cli([*flags, "--user=ann:secret", *line.split()], {})
    wait_until(lambda: len(denials()) > before, "the line")
    logged = denials()[-1]
    assert {name: logged[name] for name in (*RANGE, "folder") if name in logged} == named
    assert logged["user"] == "ann"
    assert "token" not in str(logged)
