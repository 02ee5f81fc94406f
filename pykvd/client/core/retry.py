"""Decides whether to retry a failed call. No I/O.

A call is retried only if that cannot apply a change twice: because repeating it changes nothing, or
because it certainly was not carried out (never sent, or refused before the server processed it). A
write whose outcome is unknown is sent again only if it has an identity; otherwise its error says
`maybe_applied`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.failures import kind_of
from pykvd.common import platforms
from pykvd.common.status import AUDIT_STALLED, BUFFERS_FULL, DISK_STALLED, Code

if TYPE_CHECKING:
    from pykvd.client.transport import CallError

PAUSE_MIN: Final = 0.025
"""The first pause after all endpoints have failed, in seconds; doubled with each round."""
PAUSE_MAX: Final = 0.5

_UNCERTAIN: Final = frozenset(
    {
        Code.UNAVAILABLE,
        Code.DEADLINE_EXCEEDED,
        Code.CANCELLED,
        Code.INTERNAL,
        Code.UNKNOWN,
    }
)


_GAVE_UP: Final = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED})
"""Codes of a server that did not finish the call; another one may."""


def should_retry(failure: CallError, *, repeatable: bool, alone: bool) -> bool:
    """Whether to try again, with another endpoint if there is one; `alone` says there is none."""
    if failure.permanent:
        return False
    if failure.code == Code.CANCELLED and not failure.sent:
        return False  # the client was closed
    if _is_local_refusal(failure):
        return not alone
    # Retry AuthOldRevision: any change of users or roles fails the requests that are in flight,
    # also those that log in by certificate, and they were not carried out.
    if not failure.sent or kind_of(failure) is errors.AuthOldRevision:
        return True
    return repeatable and failure.code in _GAVE_UP


def _is_local_refusal(failure: CallError) -> bool:
    """Whether one member has refused a call that another member may take."""
    is_stalled = failure.message in (AUDIT_STALLED, DISK_STALLED)
    return is_stalled or kind_of(failure) is errors.NotSupportedForLearner


def blames_member(failure: CallError) -> bool:
    """Whether a call has failed because of the member, so that another one may do better."""
    return failure.code in _GAVE_UP or _is_local_refusal(failure)


def pause(failures: int, endpoints: int) -> float:
    """Return the backoff in seconds; it is 0 until every endpoint has been tried in a round."""
    if failures % endpoints:
        return 0.0
    return float(min(PAUSE_MAX, PAUSE_MIN * 2 ** min(failures // endpoints - 1, 10)))


def after_conflict(conflicts: int, took: float) -> float:
    """A random backoff in seconds after a write conflict; grows with `conflicts` and `took`.

    `took` is the duration of the last try.
    """
    share = int.from_bytes(platforms.urandom(2)) / 0xFFFF
    return share * min(PAUSE_MAX, took * (1 << min(conflicts, 6)))


def may_be_applied(failure: CallError) -> bool:
    """Whether a server may have carried out the call, or still may, if it changes anything."""
    if failure.message.startswith(BUFFERS_FULL):
        return True
    # A call that the server refused with one of etcd's known error texts was not carried out,
    # unless that error is a kind of Unavailable or Cancelled.
    words = errors.BY_TEXT.get(failure.message)
    worded = words is not None and not issubclass(words, errors.Unavailable | errors.Cancelled)
    return (
        failure.sent and failure.code in _UNCERTAIN and not (worded or _is_local_refusal(failure))
    )


def translate(failure: CallError, *, repeatable: bool) -> errors.EtcdError:
    """Convert a transport's failure to the exception that the caller gets.

    `repeatable` says that the call changes nothing.
    """
    uncertain = not repeatable and may_be_applied(failure)
    code = failure.code
    message = failure.message
    if failure.permanent and code == Code.UNAVAILABLE:
        return errors.PermanentlyUnavailable(message, maybe_applied=uncertain)
    if message not in errors.BY_TEXT and code == Code.CANCELLED and failure.sent:
        # Servers send CANCELLED when a call's time is over, or when they stop. The caller did not
        # cancel, so report the server as unavailable.
        code, message = Code.UNAVAILABLE, f"the server gave the call up: {message}"
    return errors.from_status(code, message, maybe_applied=uncertain)
