"""Login tokens, which clients send instead of their password. Each member keeps its own."""

from collections.abc import Callable
from math import inf
from string import ascii_letters
from typing import Protocol

from pykvd.common.etcd.errors import Failure
from pykvd.store.auth.identity import Identity

PREFIX_LETTERS = 16
#: Seconds that a simple token is valid if `--auth-token-ttl` is 0 (etcd's rule).
DEFAULT_TTL = 300
#: Expired tokens are only removed once there are more tokens than this.
SWEEP_FROM = 1024
#: Most tokens kept per user; a further login evicts one of that user's idle tokens.
MAX_PER_USER = 1 << 14
_INDEX_DIGITS = len(str((1 << 64) - 1))


class Tokens(Protocol):
    """Issues and checks tokens."""

    #: The value of `--auth-token` in a canonical spelling and without file paths, so that the
    #: settings of members can be compared.
    setting: str
    #: The key that verifies token signatures, which may be a secret; empty for unsigned tokens.
    key: bytes

    def bind(self, cluster_id: int) -> None:
        """Name the cluster that the tokens are for, before any is issued or checked."""

    def find(self, token: str, revision: int) -> Identity | None:
        """Return a token's user, or None if it is invalid; `revision` is the auth revision."""

    def awaits(self, token: str) -> int:
        """The log index that must be applied before the token can be checked, or 0."""

    def assign(self, user: str, prefix: str, index: int) -> str:
        """Record a login that is applied at Raft index `index`; return a simple token, if any."""

    def issue(self, user: str, revision: int) -> str:
        """Make a signed token, such as a JWT, for a login. Slow: call it in a thread. May raise.

        This is only needed for the kinds of token that `assign` does not make.
        """

    def forget_user(self, user: str) -> None:
        """Drop the tokens of a user that was removed or has a new password."""

    def forget_all(self) -> None:
        """Drop all tokens: auth was turned off."""


class NoTokens:
    """Issues no tokens and accepts none (`--auth-token=''`)."""

    setting = "none"
    key = b""

    def bind(self, cluster_id: int) -> None:
        """Do nothing: there are no tokens."""

    def find(self, token: str, revision: int) -> Identity | None:  # noqa: ARG002
        """Return None: no token is valid."""
        return None

    def awaits(self, token: str) -> int:  # noqa: ARG002
        """Return 0: there is nothing to wait for."""
        return 0

    def assign(self, user: str, prefix: str, index: int) -> str:  # noqa: ARG002
        """Make no token."""
        return ""

    def issue(self, user: str, revision: int) -> str:  # noqa: ARG002
        """Refuse the login."""
        raise Failure.AUTH_FAILED.error()

    def forget_user(self, user: str) -> None:
        """Do nothing: there are no tokens."""

    def forget_all(self) -> None:
        """Do nothing: there are no tokens."""


class _TokenEntry:
    __slots__ = ("expiry", "identity", "last_use", "used")

    def __init__(self, identity: Identity, expiry: float) -> None:
        self.identity = identity
        self.expiry = expiry
        self.last_use = -inf
        self.used = False


class SimpleTokens:
    """Random tokens, in memory: 16 letters, a dot, and the log's index of the login.

    Every member records each login when it applies it, so a token is valid on all of them. A token
    expires `ttl` seconds after its last use, here or at a member that `learn` is told of. If a user
    has MAX_PER_USER tokens, a new login replaces one that was not used lately.

    Look-ups use Python's string hashes, which are keyed per process, so their timing reveals
    nothing about existing tokens.
    """

    setting = "simple"
    key = b""

    def __init__(self, ttl: int, clock: Callable[[], float]) -> None:
        self.ttl = ttl if ttl > 0 else DEFAULT_TTL
        self._clock = clock
        self._entries: dict[str, _TokenEntry] = {}
        # Each user's tokens, in eviction order.
        self._of: dict[str, dict[str, None]] = {}
        self._sweep_at = SWEEP_FROM
        #: How many times `forget_all` has dropped all tokens.
        self.resets = 0

    def bind(self, cluster_id: int) -> None:
        """Do nothing: only the members of one cluster know a simple token."""

    def find(self, token: str, revision: int) -> Identity | None:
        """Return the user of the token, and renew the token."""
        entry = self._entries.get(token)
        if entry is None:
            return None
        now = self._clock()
        if entry.expiry < now:
            self._drop(token)
            return None
        entry.expiry = now + self.ttl
        entry.last_use = now
        entry.used = True
        if entry.identity.revision != revision:
            entry.identity = Identity(entry.identity.user, revision)
        return entry.identity

    def awaits(self, token: str) -> int:
        """Return the log index of the token's login; 0 if the token is known or malformed."""
        return 0 if token in self._entries else index_of(token)

    def assign(self, user: str, prefix: str, index: int) -> str:
        """Make the token for a user's login at log `index`, and remember it."""
        token = f"{prefix}.{index}"
        if token not in self._entries:
            self._add(token, user, self._clock())
        return token

    def uses(self, seconds: float) -> list[tuple[float, str, str]]:
        """The valid tokens that were used in the last `seconds`: how long ago, token, user."""
        now = self._clock()
        since = now - min(seconds, self.ttl)
        return [
            (now - entry.last_use, token, entry.identity.user)
            for token, entry in self._entries.items()
            if entry.last_use >= since
        ]

    def learn(self, token: str, user: str, when: float, *, may_add: bool) -> None:
        """Renew a token that was used at another member; add an unknown token only if `may_add`."""
        entry = self._entries.get(token)
        if entry is None and may_add:
            entry = self._add(token, user, when)
        if entry is not None and when > entry.last_use:
            entry.expiry = max(entry.expiry, when + self.ttl)
            entry.last_use = when
            entry.used = True

    def _add(self, token: str, user: str, now: float) -> _TokenEntry:
        if len(self._entries) >= self._sweep_at:
            self._sweep(now)
        mine = self._of.setdefault(user, {})
        if len(mine) >= MAX_PER_USER:
            self._evict(mine)
        entry = self._entries[token] = _TokenEntry(Identity(user, 0), now + self.ttl)
        mine[token] = None
        return entry

    def _evict(self, mine: dict[str, None]) -> None:
        """Evict one of a user's tokens, giving recently used tokens a second chance."""
        while self._entries[token := next(iter(mine))].used:
            self._entries[token].used = False
            del mine[token]
            mine[token] = None
        self._drop(token)

    def _drop(self, token: str) -> None:
        user = self._entries.pop(token).identity.user
        del self._of[user][token]
        if not self._of[user]:
            del self._of[user]

    def _sweep(self, now: float) -> None:
        for token in [token for token, entry in self._entries.items() if entry.expiry < now]:
            self._drop(token)
        self._sweep_at = max(SWEEP_FROM, 2 * len(self._entries))

    def issue(self, user: str, revision: int) -> str:  # noqa: ARG002
        """Return no token; this is never called, because `assign` makes simple tokens."""
        return ""

    def forget_user(self, user: str) -> None:
        """Drop the user's tokens."""
        for token in self._of.pop(user, ()):
            del self._entries[token]

    def forget_all(self) -> None:
        """Drop all tokens."""
        self._entries.clear()
        self._of.clear()
        self.resets += 1


def index_of(token: str) -> int:
    """The log index in a simple token; 0 if it is malformed."""
    _, _, digits = token.partition(".")
    # Accept only ASCII digits: int() would also take signs, underscores and digits of other
    # scripts.
    if not digits.isascii() or not digits.isdecimal() or len(digits) > _INDEX_DIGITS:
        return 0
    return int(digits)


def make_prefix(choice: Callable[[str], str]) -> str:
    """The random part of a simple token; `choice` picks a letter unpredictably."""
    return "".join(choice(ascii_letters) for _ in range(PREFIX_LETTERS))
