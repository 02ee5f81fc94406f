"""Tells which error of the API a failed call has met, so that no caller compares etcd's texts."""

from __future__ import annotations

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


def interrupt_behind(error: BaseException) -> KeyboardInterrupt | SystemExit | None:
    """Return the Ctrl-C or `sys.exit` during whose cleanup `error` was raised, if any."""
    earlier = error.__context__
    while earlier is not None and not isinstance(earlier, KeyboardInterrupt | SystemExit):
        earlier = earlier.__context__
    return earlier
