import os
from pathlib import Path

import pytest

from pykvd.daemon.attachment import Attachment
from tests.harness import wait_until
from tests.integration.daemon.processes import daemons


@pytest.fixture
def path(tmp_path):
    """A directory to open. After the test all daemons must end, and have logged no traceback."""
    yield tmp_path / "app.pykvd"
    try:
        # Python 3.11's `rglob` raises if a daemon removes a folder meanwhile; `os.walk` does not.
        for folder, _, files in list(os.walk(tmp_path)):
            if Path(folder).name == "daemon" and "control" in files:
                Attachment.of(Path(folder).parent, None).wait_stopped(30)
        wait_until(lambda: not daemons(tmp_path), "the daemons' end", pause=0.05)
    finally:
        for each in daemons(tmp_path):
            each.kill()
    for log in tmp_path.rglob("daemon/server.log"):
        assert "Traceback" not in log.read_text() + log.with_name("stderr").read_text()
