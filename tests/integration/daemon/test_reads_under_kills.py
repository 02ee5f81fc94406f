"""No read is older than a write that was acknowledged before it began, while servers are killed.

A writer counts keys up, and after each answer puts the number into a mapped file. Readers look at
that file first, and then at the key.
"""

import os
import random
import signal
import sys
import time
from contextlib import ExitStack, suppress

import psutil
import pytest

from tests.harness import wait_until
from tests.harness.models import new_seed
from tests.harness.releases import LAST, released
from tests.integration.daemon.processes import daemons, output, python, running, starts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the change table needs Linux")

KEYS = 4
#: The file has each key's number, then for each reader its reads, and those that took a request.
SHARED = f"""
import asyncio, itertools, mmap, random, time
from contextlib import suppress
from pykvd.client import EtcdError
with open(path + ".counts", "r+b") as file:
    counts = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
KEYS = {KEYS}
"""
WRITER = """
db = pykvd.open(path, timeout=120, start_timeout=120)
while True:
    with suppress(EtcdError):
        key = random.randrange(KEYS)
        counts[key] = db.increment(str(key))
        time.sleep(random.choice([0, 0.01]))
"""
READER = """
from pykvd.client.core import attempts
from pykvd.client.services import read_cache
read_cache.TRUST_S = 3600  # or it would hide a fault where a restart takes longer
at, send, seen = KEYS + 2 * {number}, attempts.Attempts.send, [0] * KEYS
def counted(*arguments):
    counts[at + 1] += 1
    return send(*arguments)
attempts.Attempts.send = counted

async def main():
    db = {wait}pykvd.{open}(path, timeout=120, start_timeout=120)
    for turn in itertools.count():
        key = turn % KEYS
        least = max(counts[key], seen[key])
        with suppress(EtcdError):
            seen[key] = int({wait}db.get_text(str(key), "0"))
            assert seen[key] >= least, f"read {{seen[key]}} after {{least}}"
            counts[at] += 1
        if turn % 200 == 0:
            time.sleep(0.001)
asyncio.run(main())
"""
READERS = [{"wait": "", "open": "open"}, {"wait": "await ", "open": "open_async"}]


def trial(path, seed, rounds, writers_release):
    """With an older writer, whoever first notices a death decides the next server's release."""
    print("seed", seed)
    rng, file = random.Random(seed), path.with_name(f"{path.name}.counts")
    file.write_bytes(bytes(8 * (KEYS + 2 * len(READERS))))

    def counts():
        return memoryview(file.read_bytes()).cast("q").tolist()

    def hand_over(number):
        config = f"pykvd.Config(hold_level=True, max_txn_ops={200 + number})"
        output(*python(f"pykvd.open(path, {config}, start_timeout=100)", path))

    def send(number):
        for each in daemons(path):
            with suppress(psutil.NoSuchProcess):
                each.send_signal(number)

    def wait_for_progress():
        def has_progressed():
            assert [each.poll() for each in users] == [None] * len(users)
            now = counts()
            return all(now[at] > before[at] + 2 for at in [*range(KEYS), KEYS, KEYS + 2])

        before = counts()
        wait_until(has_progressed, "more writes and reads", timeout=120, pause=0.02)

    with ExitStack() as stack:
        code = "pykvd.open(path, pykvd.Config(hold_level=True)).wait_stopped()"
        output(*python(code, path))
        users = [
            stack.enter_context(running(*python(SHARED + code, path), **options))
            for code, options in [
                *((READER.format(number=n, **each), {}) for n, each in enumerate(READERS)),
                (WRITER, writers_release),
            ]
        ]
        for number in range(rounds):
            wait_for_progress()
            blow = ["kill", "hand over", "suspend", "stop"][
                number % 4 if number < 4 else rng.randrange(4)
            ]
            if blow == "hand over":
                hand_over(number)
            elif blow == "suspend":
                send(signal.SIGSTOP)
                time.sleep(rng.random() * 1.5)
                send(rng.choice([signal.SIGCONT, signal.SIGKILL]))
            else:
                send(signal.SIGKILL if blow == "kill" else signal.SIGTERM)
        wait_for_progress()
    reads, requests = counts()[KEYS::2], counts()[KEYS + 1 :: 2]
    print("reads", reads, "requests", requests, "starts", starts(path))
    assert all(total > 2 * sent for total, sent in zip(reads, requests, strict=True))
    assert starts(path) > rounds / 2


def test_no_cached_read_is_stale_through_a_few_daemon_kills(path):
    trial(path, 1, 3, {})


@pytest.mark.long
@pytest.mark.parametrize("release", ["today", LAST])
def test_no_cached_read_is_stale_through_many_daemon_kills(path, tmp_path, release):
    options = {}
    if release != "today":
        released(release, tmp_path / "old")
        options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(tmp_path / "old")}}
    trial(path, new_seed(), 40, options)
