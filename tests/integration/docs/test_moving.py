"""docs/moving.md: every command as it is written, from a directory to three hosts."""

import re

import pytest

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
whole.wait_stopped()
END"""

MOVED_APPLICATION = """(. pykvd-cluster/users/shop/env && /opt/pykvd/bin/python - <<'END'
import pykvd

with pykvd.Client.from_env() as whole:
    print(whole.namespace("/shop/").get_text("flags/dark"))
END
)"""

pytestmark = [pytest.mark.interop, pytest.mark.timeout(600)]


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
    hosts.run(APPLICATION)
    hosts.run(SAVE)
    hosts.run(START)
    hosts.run(re.sub("(?=pykvctl hosts restore)", "echo yes | ", RESTORE))
    assert hosts.run(MOVED_APPLICATION) == "true\n"
    with client(hosts, NAMES[1], folder(hosts, "users/shop")) as shop:
        check_data(shop.namespace("/shop/"))
        with pytest.raises(errors.PermissionDenied):
            shop.get("flags/dark")
        hosts.run(GRANT_ALL)
        check_data(shop)
