"""docs/moving.md: every command as it is written, in its order and in one shell."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pykvd
from pykvd.client import errors
from tests.integration.docs.hosts import Hosts
from tests.integration.docs.production import (
    NAMES,
    START,
    client,
    folder,
    hosts,  # noqa: F401
    scripts,
)

SAVE, RESTORE, GRANT_ALL = scripts("moving.md")

APPLICATION = """/opt/pykvd/bin/python - <<'END'
import contextlib, pykvd

with pykvd.open("app.pykvd") as whole:
    for db in whole, whole.namespace("/shop/"):
        db.put("flags/dark", "true")
        db.put("sessions/abc", "alice", ttl=1800)
        jobs = db.queue("queues/mail")
        jobs.put("tomorrow", delay=86_400)
        jobs.put("now")
        with contextlib.suppress(KeyError), jobs.claim(attempts=3):
            raise KeyError
    whole.queue("/shop/queues/old").put("tomorrow", delay=86_400)
END"""

MOVED_APPLICATION = """(eval "$(pykvctl auth app shop /shop/ | grep PYKVD_URL=)" &&
/opt/pykvd/bin/python - <<'END'
import pykvd

with pykvd.connect(default="file:app.pykvd") as whole:
    print(whole.namespace("/shop/").get_text("flags/dark"))
END
)"""

pytestmark = pytest.mark.timeout(600)


def check_data(db):
    assert db.get_text("flags/dark") == "true"
    assert 1200 < db.ttl("sessions/abc") < 1810
    jobs = db.queue("queues/mail")
    claim = jobs.claim(timeout=60, attempts=3)
    with claim as item:
        assert (item, claim.attempt) == (b"now", 2)
    assert jobs.counts()._asdict() == {"waiting": 0, "claimed": 0, "delayed": 1, "failed": 0}


def test_the_move_from_a_directory_to_a_cluster_keeps_expiries_delays_and_attempts(
    hosts: Hosts,  # noqa: F811
) -> None:
    hosts.run(f"{APPLICATION}\nexport PATH=$PATH:/opt/pykvd/bin")
    hosts.run(START)
    hosts.run(f"{{ {SAVE.strip()}; }} || exit")

    declined = hosts.attempt(f"set +e; exec <<<no\n{RESTORE}")
    assert (declined.returncode, "nothing was restored" in declined.stderr) == (1, True)
    assert not folder(hosts, "users/shop").exists()

    hosts.run(f"{{ {RESTORE.strip()}; }} <<<yes || exit")
    assert hosts.run(MOVED_APPLICATION) == "true\n"
    with client(hosts, NAMES[1], folder(hosts, "users/shop")) as shop:
        check_data(shop.namespace("/shop/"))
        old = shop.queue("/shop/queues/old")
        assert old.counts().delayed == 1
        with pytest.raises(errors.QueueEmpty), old.claim(blocking=False):
            pass
        with pytest.raises(errors.PermissionDenied):
            shop.get("flags/dark")
        hosts.run(GRANT_ALL)
        check_data(shop)


def test_the_step_that_saves_the_snapshot_fails_while_the_directory_is_missing_or_open(tmp_path):
    def save(patience):
        script = SAVE.replace("wait_stopped(10)", f"wait_stopped({patience})")
        variables = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        options = {"cwd": tmp_path, "env": variables, "capture_output": True, "text": True}
        return subprocess.run(["bash", "-c", script], check=False, **options)

    missing = save(60)
    assert missing.returncode
    assert "app.pykvd" in missing.stderr
    assert not list(tmp_path.iterdir())

    with pykvd.open(tmp_path / "app.pykvd") as forgotten:
        refused = save(0.2)
        assert refused.returncode
        assert refused.stderr.endswith("app.pykvd is still in use\n")
        assert "Traceback" not in refused.stderr
        assert not (tmp_path / "app.db").exists()
    assert save(60).returncode == 0
    assert (tmp_path / "app.db").exists()
    forgotten.wait_stopped()
