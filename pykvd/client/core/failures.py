"""Tells which error of the API a failed call has met, so that no caller compares etcd's texts."""

from __future__ import annotations

from typing import Final

from pykvd.client import errors
from pykvd.common.status import Code, RpcError

#: Part of gRPC's own refusal of a message; the rest names the sizes, and varies by library.
_BEYOND_GRPC_LIMIT: Final = "larger than max"
_NO_LOGIN: Final = frozenset(
    {errors.InvalidAuthToken.text, errors.AuthOldRevision.text, errors.UserEmpty.text}
)


def kind_of(failure: RpcError | errors.EtcdError) -> type[errors.EtcdError]:
    """The class to decide by; just `EtcdError` for a status whose text the API does not define.

    A message that gRPC refuses for its size counts as `RequestTooLarge`.
    """
    if failure.code == Code.RESOURCE_EXHAUSTED and _BEYOND_GRPC_LIMIT in failure.message:
        return errors.RequestTooLarge
    if isinstance(failure, errors.EtcdError):
        return type(failure)
    return errors.BY_TEXT.get(failure.message, errors.EtcdError)


def needs_login(failure: RpcError | errors.EtcdError) -> bool:
    """Whether a new login helps; the call was not carried out."""
    return failure.message in _NO_LOGIN
