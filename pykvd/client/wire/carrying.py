"""Whether a transport may get pykvd's own methods in place of etcd's."""

from typing import Any, TypeVar

T = TypeVar("T", bound=type[Any])

_NAME = "carries_any_method"
#: Our classes with that attribute, and the `unary` that each was written with.
_OURS: dict[object, object] = {}


def ours(kind: T) -> T:
    """Mark a class of ours: its `carries_any_method` does not count for subclasses or patches."""
    _OURS[kind] = kind.unary
    return kind


def carries_any_method(transport: Any) -> bool:
    """Whether a transport or its factory has opted in; otherwise it may filter by etcd's paths."""
    if getattr(transport, _NAME, False) is not True:
        return False
    if _NAME in getattr(transport, "__dict__", ()) and not isinstance(transport, type):
        return True
    kind = transport if isinstance(transport, type) else type(transport)
    if kind in _OURS:
        return getattr(transport.unary, "__func__", transport.unary) is _OURS[kind]
    # The class that sets it must not be ours. If no class does, a wrapper's `__getattr__` has
    # passed it on, which does not count.
    return next((each not in _OURS for each in kind.__mro__ if _NAME in vars(each)), False)
