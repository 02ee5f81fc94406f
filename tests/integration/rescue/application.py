"""An application that does its everyday work below /shop/, whatever happens around it."""

import math
import threading
import uuid
from contextlib import suppress
from datetime import timedelta

import pykvd
from pykvd.client import errors
from tests.harness import wait_until

PREFIX = "/shop/"
SESSION = "/shop/session"
JOBS = "/shop/jobs"
TOMORROWS_JOB = b"tomorrow"
#: Seconds between two rounds, and the patience of each call in a round.
PAUSE_S, TIMEOUT_S = 0.1, 5.0


class Application:
    """Works in rounds, in a thread: each takes a lock, and puts a job and does it.

    A session key expires again and again, one job waits for tomorrow, and a watch follows it all.
    """

    def __init__(self, endpoints):
        self.client = pykvd.Client(endpoints, timeout=TIMEOUT_S)
        self.rounds = self.expiries = 0
        self.did_tomorrows_job = False
        #: The last failure of a round, which is normal during an outage.
        self.failure = None
        self._watch = None
        self._has_session = False
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self):
        self.client.queue(JOBS).put(TOMORROWS_JOB, delay=timedelta(days=1))
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._ending.set()
        self.client.close()
        self._thread.join()

    def completes_a_round(self):
        """Wait for a round that begins after this call."""
        enough = self.rounds + 2
        self._wait(lambda: self.rounds >= enough, "a round")

    def sees_an_expiry(self):
        """Wait until a session has expired, and for a round after that."""
        enough = self.expiries + 1
        self._wait(lambda: self.expiries >= enough, "an expiry")
        self.completes_a_round()

    def check_unharmed(self):
        """It works, and none of its passing keys has become permanent."""
        self.completes_a_round()
        with pykvd.Client(self.client.endpoints) as client:
            assert client.ttl(SESSION) != math.inf
            assert all(pair.lease for pair in client.scan("/shop/lock", prefix=True))

    def _wait(self, condition, what):
        try:
            wait_until(condition, f"{what} of the application", pause=0.02)
        except AssertionError as error:
            raise error from self.failure

    def _run(self):
        while not self._ending.wait(PAUSE_S):
            try:
                self._round()
            except (errors.EtcdError, TimeoutError) as error:
                self.failure = error
                self._drop_watch()
            else:
                self.rounds += 1

    def _drop_watch(self):
        watch, self._watch = self._watch, None
        if watch is not None:
            with suppress(errors.ClientClosed):
                watch.close()

    def _round(self):
        client, job = self.client, uuid.uuid4().hex.encode()
        if self._watch is None:
            self._watch = client.watch(PREFIX, prefix=True)
        with client.lock("/shop/lock", ttl=2, timeout=TIMEOUT_S, on_lost="ignore") as lock:
            held = lock.key
            self._do_jobs(job)
        while (event := self._watch.get(TIMEOUT_S)).key != held or not event.deleted:
            pass
        self._renew_session()

    def _do_jobs(self, last):
        """Jobs of failed rounds come first."""
        jobs, done = self.client.queue(JOBS), None
        jobs.put(last)
        while done != last:
            with jobs.claim(timeout=TIMEOUT_S, ttl=2, on_lost="ignore") as done:
                self.did_tomorrows_job |= done == TOMORROWS_JOB

    def _renew_session(self):
        """Leaves one round without a session."""
        if not self._has_session:
            self.client.put(SESSION, "open", ttl=1)
            self._has_session = True
        elif self.client.get(SESSION) is None:
            self._has_session = False
            self.expiries += 1
