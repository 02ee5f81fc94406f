"""Writing pairs as many clients at once, at a given rate or as fast as the server responds."""

import asyncio
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from statistics import pstdev

from pykvctl.connection.client import Client
from pykvctl.errors import RequestError
from pykvctl.terminal.platforms import fastest_loop
from pykvd.client import AsyncClient, EtcdError
from pykvd.common.status import Code

NEW_LOOP = fastest_loop()
REQUEST_TIMEOUT_S = 30.0
# The number of simulated clients that share one connection.
SHARING = 10


@dataclass
class Results:
    """The latencies of successful requests in seconds, and the error texts of the others."""

    times: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    took: float = 0.0
    """Seconds until the last request ended."""
    cpu: float = 0.0
    """CPU seconds that the clients' thread used."""

    @property
    def rate(self) -> float:
        """Successful requests per second."""
        return len(self.times) / self.took if self.took else 0.0

    @property
    def slowest(self) -> float:
        """The highest latency."""
        return max(self.times, default=0.0)

    @property
    def deviation(self) -> float:
        """The standard deviation of the latencies."""
        return pstdev(self.times) if self.times else 0.0


class Pace:
    """Paces requests: `rate` per second if that is given, `count` of them or until stopped."""

    def __init__(self, *, rate: float | None = None, count: int | None = None) -> None:
        self._interval = 1 / rate if rate else 0.0
        self._left = count
        self._next = time.monotonic()
        self._stopped = False

    async def wait(self) -> bool:
        """Wait until the next request is due; returns False after the last one."""
        if self._left == 0:
            return False
        if self._left is not None:
            self._left -= 1
        if self._interval:
            now = time.monotonic()
            # Do not catch up on requests that were due while no client was free to send them.
            start = max(now, self._next)
            self._next = start + self._interval
            await asyncio.sleep(start - now)
        return not self._stopped

    def stop(self) -> None:
        """Allow no more requests. Can be called from any thread."""
        self._stopped = True


@dataclass(frozen=True)
class Load:
    """A test workload that puts random keys below `prefix`.

    Sizes are in bytes, and do not count the prefix.
    """

    prefix: bytes
    key_size: int
    value_size: int
    clients: int

    def run(self, client: Client, pace: Pace, wait: Callable[[Callable[[], int]], None]) -> Results:
        """Send puts from another thread until `pace` allows no more, and return the results.

        `wait` is called with a function that tells the number of responses; when it returns, the
        pace is stopped.
        """
        results = Results()
        clients = [client.asynchronous() for _ in range(-(-self.clients // SHARING))]
        with (
            ThreadPoolExecutor(1) as thread,
            asyncio.Runner(loop_factory=NEW_LOOP) as runner,
        ):
            running = thread.submit(runner.run, self._put_all(clients, pace, results))

            def answered() -> int:
                if running.done():
                    running.result()
                return len(results.times) + len(results.errors)

            try:
                wait(answered)
            finally:
                pace.stop()
                running.result()
        return results

    async def _put_all(self, clients: list[AsyncClient], pace: Pace, results: Results) -> None:
        cpu = time.thread_time()
        await asyncio.gather(
            *(self._put(clients[n % len(clients)], pace, results) for n in range(self.clients))
        )
        results.cpu = time.thread_time() - cpu
        for client in clients:
            await client.close()

    async def _put(self, client: AsyncClient, pace: Pace, results: Results) -> None:
        """Send the puts of one client."""
        value = bytes(self.value_size)
        began = time.monotonic()
        while await pace.wait():
            start = time.monotonic()
            try:
                await client.put(self._key(), value, timeout=REQUEST_TIMEOUT_S)
            except EtcdError as error:
                name = Code(error.code).name.title().replace("_", "")
                results.errors.append(str(RequestError(name, error.message)))
            else:
                results.times.append(time.monotonic() - start)
            results.took = time.monotonic() - began

    def _key(self) -> bytes:
        """Return a random key: the prefix, then eight random bytes padded with zeros."""
        return self.prefix + random.randbytes(8).ljust(self.key_size, b"\0")
