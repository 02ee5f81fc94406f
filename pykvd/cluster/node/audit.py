"""The audit log: who changed users, roles or auth itself, and who was refused what.

Lines of the logger `audit`, on the member that the client talked to. They show names, permissions
and kinds of requests, never passwords, hashes, tokens or values. With `--audit-log writes`
changes of keys are among them (`cluster/node/write_audit.py`).
"""

from collections.abc import Callable

from pykvd.common.errors import Failure, RpcError
from pykvd.common.logs import get_logger
from pykvd.store.auth.identity import Identity

#: Characters of a name, or bytes of a key, that are shown.
MAX_SHOWN = 128
#: Bytes of a changed key that are shown.
MAX_KEY_SHOWN = 4096
#: Error for a login whose client gave up before the password was checked.
GAVE_UP = "the client gave up waiting for the login"
#: Refusals logged in one second; further ones are only counted.
DENIALS_PER_SECOND = 50
_DENIALS = frozenset(
    failure.text
    for failure in (
        Failure.PERMISSION_DENIED,
        Failure.INVALID_TOKEN,
        Failure.USER_EMPTY,
        Failure.AUTH_FAILED,
        Failure.AUTH_OLD_REVISION,
        Failure.INVALID_AUTH_MANAGEMENT,
    )
) | {GAVE_UP}

_log = get_logger("audit")


class Audit:
    """Writes the audit log; `clock` gives seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._second = -1
        self._written = 0

    def changed(self, action: str, caller: Identity | None, peer: str, **fields: object) -> None:
        """Log a change of users, roles or auth."""
        _log.info("auth changed", action=action, user=_name(caller), peer=peer, **_cut(fields))

    def wrote(
        self, action: str, method: str, user: str, peer: str, key: bytes, revision: int
    ) -> None:
        """Log that a request of this `method` put or deleted a key."""
        _log.info(
            "key changed",
            action=action,
            method=method,
            user=user[:MAX_SHOWN],
            peer=peer,
            key=key[:MAX_KEY_SHOWN],
            revision=revision,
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
        if error.message not in _DENIALS:
            return
        second = int(self._clock())
        if second != self._second:
            self._sum_up()
            self._second, self._written = second, 0
        self._written += 1
        if self._written <= DENIALS_PER_SECOND:
            _log.warn(
                "request denied",
                action=action,
                user=_name(caller),
                peer=peer,
                reason=error.message,
                **_cut(fields),
            )

    def _sum_up(self) -> None:
        if self._written > DENIALS_PER_SECOND:
            _log.warn("more requests denied", count=self._written - DENIALS_PER_SECOND)


def _name(caller: Identity | None) -> str:
    return caller.user[:MAX_SHOWN] if caller else ""


def _cut(fields: dict[str, object]) -> dict[str, object]:
    """The fields, with long values cut: a client may send a name of several megabytes."""
    return {
        name: value[:MAX_SHOWN] if isinstance(value, str | bytes) else value
        for name, value in fields.items()
    }
