"""The audit log: who changed users, roles or auth itself, and who was refused what.

Lines of the logger `audit`, on the member that the client talked to. They show names, permissions
and kinds of requests, never passwords, hashes, tokens or values. With `--audit-log writes` every
member also logs the changes of keys (`cluster/node/observation/write_audit.py`).

A change gets its response only when its lines are written, and none begins while the log is
stalled.
"""

import asyncio
import logging
from collections.abc import Callable

from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.logs import background, get_logger
from pykvd.common.status import AUDIT_STALLED
from pykvd.store.auth.identity import Identity, name_of

#: The audit log cuts names to this many characters, and other fields to this many bytes.
MAX_SHOWN = 128
#: The audit log cuts a changed key to this many bytes.
MAX_KEY_SHOWN = 4096
#: Error for a login whose client gave up before the password was checked.
GAVE_UP = "the client gave up waiting for the login"
#: The most denied requests that are logged in one second; further denials are only counted.
DENIALS_PER_SECOND = 50
#: Changes are refused while the log output is more than this many seconds behind.
STALLED_S = 5.0
_DENIALS = frozenset(
    {
        Failure.PERMISSION_DENIED,
        Failure.INVALID_TOKEN,
        Failure.USER_EMPTY,
        Failure.AUTH_FAILED,
        Failure.AUTH_OLD_REVISION,
        Failure.INVALID_AUTH_MANAGEMENT,
    }
)

_log = get_logger("audit")


def check_log() -> None:
    """Raise RpcError if the log output is stalled, so that a change could not be audited."""
    if background.delay() > STALLED_S and _log.enabled(logging.INFO):
        raise RpcError(Code.UNAVAILABLE, AUDIT_STALLED)


def when_logged(callback: Callable[[], None]) -> None:
    """Run `callback` on the loop once all log lines so far are written; at once if they are."""
    outputs = background.behind() if _log.enabled(logging.INFO) else []
    if not outputs:
        callback()
        return
    loop = asyncio.get_running_loop()
    left = len(outputs)

    def written() -> None:
        nonlocal left
        left -= 1
        if not left:
            callback()

    for each in outputs:
        each.when_written(lambda: loop.call_soon_threadsafe(written))


class Audit:
    """Writes the audit lines for auth changes, denied requests and changed keys.

    `clock` gives seconds.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._second = -1
        self._written = 0

    def changed(self, action: str, caller: Identity | None, peer: str, **fields: object) -> None:
        """Log a change of users or roles, or that auth was turned on or off."""
        _log.info("auth changed", action=action, user=_name(caller), peer=peer, **_cut(fields))

    def wrote(self, action: str, key: bytes, revision: int, **cause: object) -> None:
        """Log that a key was put or deleted; `cause` has method, user, peer and member."""
        _log.info(
            "key changed", action=action, **_cut(cause), key=key[:MAX_KEY_SHOWN], revision=revision
        )

    def writes_many(self, revision: int, **cause: object) -> None:
        """Log a summary line for a write of many keys, in case a crash loses the keys' lines."""
        _log.info("many keys changed", **_cut(cause), revision=revision)

    def gap(self, first: int, last: int) -> None:
        """Log that this member has no audit lines for revisions that came in a snapshot."""
        _log.warn(
            "changes of keys came in a snapshot: only other members have logged them",
            first_revision=first,
            last_revision=last,
        )

    def refused(
        self,
        action: str,
        caller: Identity | None,
        peer: str,
        error: RpcError,
        **fields: object,
    ) -> None:
        """Log a failed request if permission or credentials were missing."""
        if Failure.of(error) not in _DENIALS and error.message != GAVE_UP:
            return
        second = int(self._clock())
        if second != self._second:
            self._sum_up()
            self._second = second
            self._written = 0
        self._written += 1
        if self._written <= DENIALS_PER_SECOND:
            _log.warn(
                "request denied",
                action=action,
                user=_name(caller),
                peer=peer,
                reason=error.message,
                **_cut(fields | _denied_keys(error)),
            )

    def _sum_up(self) -> None:
        if self._written > DENIALS_PER_SECOND:
            _log.warn("more requests denied", count=self._written - DENIALS_PER_SECOND)


def _name(caller: Identity | None) -> str:
    return name_of(caller)[:MAX_SHOWN]


def _denied_keys(error: RpcError) -> dict[str, object]:
    """Return the log fields that tell an operator which permission is missing.

    Of a single key only the folder is shown, because its last part may be a secret, such as the
    token of a session.
    """
    if error.denied is None:
        return {}
    key, range_end = error.denied
    if range_end in {b"", key + b"\0"}:
        return {"folder": key[: key.rfind(b"/") + 1]}
    return {"key": key, "range_end": range_end}


def _cut(fields: dict[str, object]) -> dict[str, object]:
    """Return log fields with long values cut: a client may send a name of several megabytes."""
    return {
        name: value[:MAX_SHOWN] if isinstance(value, str | bytes) else value
        for name, value in fields.items()
    }
