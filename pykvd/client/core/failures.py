"""Tells which error of the API a failed call has met, so that no caller compares etcd's texts."""

from __future__ import annotations

import sys
from typing import Final

from pykvd.client import errors
from pykvd.common.status import Code, RpcError

#: This text identifies gRPC's error for a message that is too large. The rest of that error names
#: the sizes, and varies by library.
_BEYOND_GRPC_LIMIT: Final = "larger than max"
_NO_LOGIN: Final = frozenset(
    {errors.InvalidAuthToken.text, errors.AuthOldRevision.text, errors.UserEmpty.text}
)


def kind_of(failure: RpcError | errors.EtcdError) -> type[errors.EtcdError]:
    """Return the error class of a failure; plain `EtcdError` if the API lacks its text.

    A message that gRPC refuses for its size counts as `RequestTooLarge`.
    """
    if failure.code == Code.RESOURCE_EXHAUSTED and _BEYOND_GRPC_LIMIT in failure.message:
        return errors.RequestTooLarge
    if isinstance(failure, errors.EtcdError):
        return type(failure)
    return errors.BY_TEXT.get(failure.message, errors.EtcdError)


def needs_login(failure: RpcError | errors.EtcdError) -> bool:
    """Whether a call was refused for its token, so that it can succeed after a new login."""
    return failure.message in _NO_LOGIN


def interrupt_behind(error: BaseException) -> BaseException | None:
    """Return the interrupt during whose cleanup `error` was raised, if any.

    Examples are Ctrl-C, `sys.exit` and the kill of a greenlet. A task's cancellation is none,
    because timeouts and the end of a term work by it.
    """
    ordinary: tuple[type[BaseException], ...] = (Exception, GeneratorExit)
    # Do not import asyncio, which would slow the start of the synchronous client.
    if cancelled := getattr(sys.modules.get("asyncio"), "CancelledError", None):
        ordinary += (cancelled,)
    earlier = error.__context__
    while isinstance(earlier, ordinary):
        earlier = earlier.__context__
    return earlier
