"""A client's tokens, and what to do when a member refuses one. Without I/O.

A refused token has usually expired, and a login mends that. But while the members are restarted one
by one with a new JWT key, or with JWTs instead of simple tokens, each token is valid on only some
of them. A login for each refusal would then flood the members with passwords, which are slow to
check by design. So a client that has lately replaced its token first offers it to other members.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.failures import kind_of, needs_login

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.transport import CallError, Metadata

RECENT_S: Final = 60.0
"""For so many seconds after a token was replaced, a refusal may mean that the members accept
different tokens.
"""
OFFERS: Final = 16
"""How often a call sends a token that some members refuse, before it logs in again.

That is more than there are members, because a load balancer may choose among them at random.
"""
MAX_LOGINS: Final = 3
"""A call fails if it has replaced so many tokens, and the next one is refused too."""


def as_metadata(token: str | None) -> Metadata:
    """The metadata of a call with this token."""
    return (("token", token),) if token else ()


class Login:
    """A user's name, password and tokens.

    A token is None while a login is due, and empty while the servers have auth switched off.
    """

    def __init__(self, user: str, password: str, clock: Callable[[], float]) -> None:
        self.user = user
        self.password = password
        self.clock = clock
        self.token: str | None = None
        """The token for all endpoints but those in `own_tokens`."""
        self.own_tokens: dict[str | None, str | None] = {}
        """Tokens for endpoints that callers name and that refuse `token`, issued by each."""
        self.replaced_at = -math.inf
        """When `token` was last given up after a refusal."""


class Refusals:
    """Counts refusals of the auth token during one call or stream, to limit repeated logins."""

    def __init__(self, login: Login | None, only: str | None = None) -> None:
        """Set up one call's count of refused tokens; `only` is its fixed endpoint, if any."""
        self._login = login
        self._only = only
        self._logins = 0
        self._offered: Metadata | None = None
        """The token that was refused last, `_offers` times since `_first_offer_at`."""
        self._offers = 0
        self._first_offer_at = 0.0

    def should_retry(self, failure: CallError, used: Metadata, deadline: float = math.inf) -> bool:
        """Whether a token was refused, and an attempt without a pause may succeed.

        If that needs a new token, the next `Engine.metadata` logs in.
        """
        login = self._login
        if login is None or not needs_login(failure):
            return False
        current = login.own_tokens.get(self._only, login.token)
        if current is None or as_metadata(current) != used:
            return True  # another call has replaced the token
        now = login.clock()
        is_unknown = kind_of(failure) is errors.InvalidAuthToken
        members_may_differ = is_unknown and now < login.replaced_at + RECENT_S
        if members_may_differ and self._may_offer_again(used, now, deadline):
            return True
        if self._logins == MAX_LOGINS:
            return False
        self._logins += 1
        self._offered = None
        if self._only in login.own_tokens:
            # This endpoint had a separate auth token, because it had refused the one that all
            # endpoints share. Now it has refused the separate one, so go back to the shared token,
            # which it may accept by now.
            login.own_tokens.pop(self._only, None)
        elif self._only and members_may_differ:
            login.own_tokens[self._only] = None
        else:
            login.token = None
            login.replaced_at = now
        return True

    def forget_logins(self) -> None:
        """Reset the count of logins after a lost connection: a restart may have voided tokens."""
        self._logins = 0

    def _may_offer_again(self, used: Metadata, now: float, deadline: float) -> bool:
        """Count a refusal, and return whether to send the same token again.

        Half of the call's time is kept for a login.
        """
        if used != self._offered:
            self._offered = used
            self._offers = 0
            self._first_offer_at = now
        self._offers += 1
        return self._offers < OFFERS and now - self._first_offer_at < deadline - now
