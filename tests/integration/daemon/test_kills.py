"""Users count under a lock while they and the server are killed; a seed draws the order."""

import random
import signal
import time
from contextlib import ExitStack, suppress

import psutil
import pytest

import pykvd
from tests.harness import wait_until
from tests.harness.models import new_seed
from tests.integration.daemon.processes import daemons, python, running, starts

#: Only the lock keeps two users from writing the same number.
USER = """
import warnings
from contextlib import suppress
from pykvd.client import EtcdError, put
warnings.simplefilter("ignore")
while True:
    with pykvd.open(path) as db:
        for _ in range(20):
            with suppress(EtcdError), db.lock("lock", ttl=2) as lock:
                value = f"{int(db.get_text('count', '0').split()[0]) + 1} {os.getpid()}"
                if db.txn().when(lock.held()).then(put("count", value)).commit():
                    os.write(1, f"{value}\\n".encode())
"""


def trial(path, seed, rounds):
    print("seed", seed)
    rng, acknowledged = random.Random(seed), path.with_name("acknowledged")
    with ExitStack() as stack:
        file = stack.enter_context(acknowledged.open("a"))

        def start():
            return stack.enter_context(running(*python(USER, path), stdout=file))

        def wait_for_progress():
            before = acknowledged.stat().st_size
            wait_until(lambda: acknowledged.stat().st_size > before + 100, "more counts")
            assert [each.poll() for each in users] == [None] * 3

        users = [start() for _ in range(3)]
        for _ in range(rounds):
            wait_for_progress()
            # The second blow may hit the restart after the first.
            for target in ("server", rng.choice(["server", "user", "users"])):
                time.sleep(rng.random() * 0.3)
                number = rng.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGTERM])
                for each in daemons(path) if target == "server" else ():
                    with suppress(psutil.NoSuchProcess):
                        each.send_signal(number)
                for at in rng.sample(range(3), {"server": 0, "user": 1, "users": 3}[target]):
                    users[at].kill()
                    users[at] = start()
        wait_for_progress()
    with pykvd.open(path) as db, db.watch("count", start_revision=1) as watch:
        history = [watch.get(timeout=60).value.decode() for _ in range(db.get("count").version)]
    assert [int(each.split()[0]) for each in history] == list(range(1, len(history) + 1))
    assert set(acknowledged.read_text().splitlines()) <= set(history)
    assert starts(path) > rounds / 2


def test_a_counter_guarded_by_a_lock_stays_correct_through_a_few_random_process_kills(path):
    trial(path, 1, 5)


@pytest.mark.long
@pytest.mark.parametrize("run", range(3))
def test_a_counter_guarded_by_a_lock_stays_correct_through_many_random_process_kills(path, run):
    trial(path, new_seed(), 40)
