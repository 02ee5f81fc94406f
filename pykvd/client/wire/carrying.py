"""Decides whether a transport may be sent pykvd's own methods in place of etcd's."""

from typing import Any, TypeVar

T = TypeVar("T", bound=type[Any])

_NAME = "carries_any_method"
#: pykvd's own transport classes, which can carry methods beyond etcd's API, each with its original
#: `unary`, so that a patched one can be detected.
_OURS: dict[object, object] = {}


def ours(kind: T) -> T:
    """Register one of pykvd's own transport classes.

    Its `carries_any_method` then does not count for subclasses, or once `unary` is patched.
    """
    _OURS[kind] = kind.unary
    return kind


def carries_any_method(transport: Any) -> bool:
    """Whether a transport or its factory declares that it forwards RPCs beyond etcd's API too.

    A transport that has not may filter calls by etcd's paths.
    """
    if getattr(transport, _NAME, False) is not True:
        return False
    if _NAME in getattr(transport, "__dict__", ()) and not isinstance(transport, type):
        return True
    kind = transport if isinstance(transport, type) else type(transport)
    if kind in _OURS:
        return getattr(transport.unary, "__func__", transport.unary) is _OURS[kind]
    # A subclass or wrapper of pykvd's transports must declare that it forwards RPCs beyond etcd's
    # API, by setting `carries_any_method` in its own class. An attribute that is inherited from
    # pykvd or forwarded by `__getattr__` does not count.
    return next((each not in _OURS for each in kind.__mro__ if _NAME in vars(each)), False)
