"""Three members fill their quota beside a slow bucket; the advice is followed, and they restore.

Each printed command runs once, in a shell, with no flag added. Only `make full-size` collects this.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
import zlib
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

import pykvd
from pykvd.client import errors, put
from pykvd.store.archive.objects import Archive
from tests.harness import wait_until
from tests.integration.cluster.cluster import Cluster, ending
from tests.integration.full_size.slow_bucket import SlowBucket

PLACE = "s3://bucket/cluster"
UPLOAD_BYTES_PER_S = 10_000_000
PATIENCE_S = 1200


@pytest.fixture(params=[["--quota-backend-bytes=100000000"], []], ids=["small", "default"])
def cluster(request, tmp_path, monkeypatch):
    with SlowBucket(tmp_path, UPLOAD_BYTES_PER_S) as bucket:
        url = f"http://127.0.0.1:{bucket.server_port}"
        variables = {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy", "REGION": "us-east-1"}
        for name, value in (variables | {"ENDPOINT_URL": url, "METADATA_ENDPOINT": url}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        made = Cluster(tmp_path, ["n1", "n2", "n3"], [f"--backup-to={PLACE}", *request.param])
        monkeypatch.setenv("ETCDCTL_ENDPOINTS", ",".join(each.endpoint for each in made))
        monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        with ending(made):
            yield made
        bucket.shutdown()
        bucket.objects.clear()
    for member in made:
        shutil.rmtree(member.data, ignore_errors=True)


def say(text):
    print(time.strftime("%T"), text, flush=True)


def run(*commands):
    for command in commands:
        say(f"$ {command}")
        subprocess.run(["sh", "-c", command], check=True)


def commands_in(text):
    say(text)
    return re.findall("`((?:pykvctl|rm) .*?)`", text)


def advice(beginning):
    """The commands of the doctor's advice against the alarm, which must have this beginning."""
    found = []

    def is_given():
        done = subprocess.run(["pykvctl", "doctor", "-w", "json"], capture_output=True, check=False)
        findings = json.loads(done.stdout)["findings"]
        found[:] = (each["advice"] for each in findings if each["check"] == "alarms")
        return found and not found[0].startswith("a compaction is still")

    wait_until(is_given, "the doctor's advice", PATIENCE_S, pause=1)
    commands = commands_in(found[0])
    assert found[0].startswith(beginning)
    return commands


def fill(client, prefix):
    say("filling")
    with suppress(errors.NoSpace):
        for batch in count():
            puts = (put(f"{prefix(batch)}/{n}", os.urandom(6000)) for n in range(100))
            with suppress(errors.Unavailable, errors.TooManyRequests):
                client.txn().then(*puts).commit()


def contents(client):
    return {kv.key: (kv.mod_revision, zlib.crc32(kv.value)) for kv in client.scan("/", prefix=True)}


def wait_for_the_alarm_to_end(client):
    wait_until(lambda: not client.maintenance.alarms(), "the alarm to end", PATIENCE_S, pause=1)


def free_live_keys(client):
    fill(client, lambda batch: f"/{batch % 6}/{batch}")
    delete, _ = advice("live keys fill")
    run(delete.replace("PREFIX", "/0/"))
    run(advice("drop all history")[0])
    wait_for_the_alarm_to_end(client)
    client.put("/after", "deleting")


def free_history(client):
    fill(client, lambda _: "/rewritten")
    run(advice("drop all history")[0])
    wait_for_the_alarm_to_end(client)
    return client.put("/after", "compacting").revision


def is_archived(revision):
    plan = Archive.open(PLACE).catalog().plan()
    return (plan.logs[-1] if plan.logs else plan.snapshot).last >= revision


def restore(cluster, member):
    """First by mistake, while the others run; then as the refusal says."""
    member.kill()
    member.wipe()
    run(f"pykvctl backup restore {PLACE} --latest --data-dir={member.data}")
    member.spawn()
    assert member.wait_exit(PATIENCE_S) == 1
    for other in cluster:
        other.kill()
    run(commands_in(member.log()[-1]["error"])[-1])
    member.start()


def test_fill_follow_the_advice_and_restore(cluster):
    cluster.start()
    with pykvd.Client([each.endpoint for each in cluster], timeout=120) as client:
        free_live_keys(client)
        revision = free_history(client)
        run("pykvctl endpoint hashkv --cluster")
        expected = contents(client)
    say(f"waiting for the archive to have {len(expected)} keys")
    wait_until(lambda: is_archived(revision), "the archive", PATIENCE_S, pause=1)
    restore(cluster, cluster["n3"])
    with pykvd.Client(cluster["n3"].endpoint, timeout=120) as client:
        assert contents(client) == expected
        client.put("/after", "restoring")
