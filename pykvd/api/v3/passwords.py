"""Makes and checks password hashes without blocking the loop or using all CPUs.

bcrypt is slow on purpose (65 ms at cost 10). It runs in a few threads with a bounded queue. Correct
passwords are remembered for a short while, so that clients which log in repeatedly do not cost a
hash each time.
"""

import asyncio
import os
import secrets
from base64 import b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from hashlib import blake2b
from hmac import compare_digest
from typing import NamedTuple, TypeVar

from pykvd.cluster.node.observation.audit import GAVE_UP
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.threads import ThreadPool

T = TypeVar("T")

MIN_COST = 4
MAX_COST = 31
DEFAULT_COST = 10
#: bcrypt uses at most this many bytes of a password. Longer passwords get the error text of Go's
#: library.
MAX_PASSWORD_BYTES = 72
TOO_LONG = Code.UNKNOWN, "bcrypt: password length exceeds 72 bytes"
#: The memory limit for all requests that wait for a hashing thread or run in one, and the least
#: that each request counts for.
QUEUE_BYTES = 64 << 20
REQUEST_BYTES = 4 << 10
#: How many verified passwords are cached, and for how many seconds.
REMEMBERED = 1024
REMEMBERED_FOR = 60.0
#: A valid hash that no password matches; checked for users that do not exist.
_NOBODY = "abcdefghijklmnopqrstuu" + "." * 31

_log = get_logger("auth")


class _VerifiedPassword(NamedTuple):
    """A cached digest of a verified password, which lets a repeated login skip bcrypt."""

    salt: bytes
    digest: bytes
    revision: int
    until: float


class Passwords:
    """Hashes and checks passwords with bcrypt, in a small pool of threads.

    An invalid `cost` is replaced with the default, as in etcd. `clock` gives monotonic seconds. All
    methods are for the loop's thread.
    """

    def __init__(self, cost: int, *, clock: Callable[[], float]) -> None:
        if not MIN_COST <= cost <= MAX_COST:
            _log.warn(
                "use default bcrypt cost instead of the invalid given cost",
                min_cost=MIN_COST,
                max_cost=MAX_COST,
                default_cost=DEFAULT_COST,
                given_cost=cost,
            )
            cost = DEFAULT_COST
        self._cost = cost
        self._clock = clock
        # Leave a CPU for the event loop.
        threads = max(1, (os.cpu_count() or 1) // 2)
        self._pool = ThreadPool(threads, thread_name_prefix="pykvd-bcrypt")
        self._free = asyncio.Semaphore(threads)
        self._admitted = 0
        self._stopped = False
        #: The number of bcrypt jobs that the threads have run.
        self.computed = 0
        self._key = secrets.token_bytes(32)
        self._verified: dict[str, _VerifiedPassword] = {}

    async def hash(self, password: str) -> str:
        """A new hash of a password, in base64. Raises RpcError."""
        check_length(password)
        made = await self.run(lambda: _hashed(password, self._cost))
        return b64encode(made).decode()

    async def check(
        self,
        name: str,
        password: str,
        stored: bytes | None,
        revision: int,
        *,
        gone: Callable[[], bool] = lambda: False,
    ) -> bool:
        """Whether a password matches a user's hash, which is None for an unknown user.

        A wrong password and an unknown user take the same time. `revision` is the auth store's:
        passwords remembered at another one are ignored. Raises RpcError if too many requests wait,
        or if the caller is `gone` before its hash is computed.
        """
        if self._remembers(name, password, revision):
            return True
        async with self._thread_slot(max(len(name) + len(password), REQUEST_BYTES)):
            # Another call with the same password may have been checked in the meantime.
            if gone():
                raise RpcError(Code.CANCELLED, GAVE_UP)
            if self._remembers(name, password, revision):
                return True
            right = await self._work(lambda: _matches(password, stored, self._cost))
        if right:
            self._remember(name, password, revision)
        return right

    async def run(self, work: Callable[[], T]) -> T:
        """Run slow work in the hashing threads. Raises RpcError if too many requests wait."""
        async with self._thread_slot(REQUEST_BYTES):
            return await self._work(work)

    @asynccontextmanager
    async def _thread_slot(self, size: int) -> AsyncIterator[None]:
        if self._admitted + size > QUEUE_BYTES:
            raise Failure.TOO_MANY_REQUESTS.error()
        self._admitted += size
        try:
            async with self._free:
                yield
        finally:
            self._admitted -= size

    async def _work(self, work: Callable[[], T]) -> T:
        if self._stopped:
            raise Failure.STOPPED.error()
        self.computed += 1
        return await asyncio.get_running_loop().run_in_executor(self._pool, work)

    def _digest(self, password: str, salt: bytes) -> bytes:
        return blake2b(password.encode(), key=self._key, salt=salt).digest()

    def _remembers(self, name: str, password: str, revision: int) -> bool:
        right = self._verified.get(name)
        if right is None:
            return False
        if right.revision != revision or right.until < self._clock():
            del self._verified[name]
            return False
        return compare_digest(self._digest(password, right.salt), right.digest)

    def _remember(self, name: str, password: str, revision: int) -> None:
        self._verified.pop(name, None)
        if len(self._verified) >= REMEMBERED:
            del self._verified[next(iter(self._verified))]
        salt = secrets.token_bytes(blake2b.SALT_SIZE)
        until = self._clock() + REMEMBERED_FOR
        self._verified[name] = _VerifiedPassword(
            salt, self._digest(password, salt), revision, until
        )

    def stop(self) -> None:
        """Stop the threads."""
        self._stopped = True
        self._pool.shutdown(wait=False)


def check_length(password: str) -> None:
    """Raise RpcError for a password so long that bcrypt would truncate it."""
    if len(password.encode()) > MAX_PASSWORD_BYTES:
        raise RpcError(*TOO_LONG)


def unknown_user_hash(cost: int) -> bytes:
    """The hash that passwords of users who do not exist are checked against."""
    return f"$2b${cost:02}${_NOBODY}".encode()


def _hashed(password: str, cost: int) -> bytes:
    """Hash a password; slow."""
    # bcrypt is imported only when needed, because most servers have no users.
    import bcrypt  # noqa: PLC0415

    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(cost))


def _matches(password: str, stored: bytes | None, cost: int) -> bool:
    """Check a password with bcrypt; this takes as long if the `stored` hash is invalid."""
    import bcrypt  # noqa: PLC0415

    # A password beyond bcrypt's length limit must not match, although bcrypt compares only its
    # first 72 bytes.
    typed = password.encode()
    fits = len(typed) <= MAX_PASSWORD_BYTES
    try:
        found = bcrypt.checkpw(typed[:MAX_PASSWORD_BYTES], stored or b"")
    except ValueError:
        bcrypt.checkpw(typed[:MAX_PASSWORD_BYTES], unknown_user_hash(cost))
        return False
    return found and fits
