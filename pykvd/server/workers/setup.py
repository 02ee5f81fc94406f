"""The settings that a worker starts with."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from pykvd.net.tls.settings import TlsSettings
    from pykvd.net.transport import Limits
    from pykvd.net.transport.statistics import Counters


class Address(NamedTuple):
    """A listening socket's descriptor, and whether it accepts TLS and plain connections."""

    descriptor: int
    secure: bool
    plain: bool


class Setup(NamedTuple):
    """The settings of a worker, which the main process sends to it pickled."""

    log: tuple[str, str, Sequence[str]] | None
    """Level, format and outputs; None for readable lines on a terminal."""
    addresses: Sequence[Address]
    unary: Sequence[str]
    """Paths of unary methods."""
    streams: Sequence[str]
    """Paths of streaming methods."""
    overdue: Mapping[str, tuple[int, str]]
    timed: bool
    limits: Limits
    memory: int
    """The bytes of memory that the worker's connections may hold."""
    tls: TlsSettings | None
    http: str
    """Path of the unix socket for plain HTTP; empty if that is refused."""
    max_body_bytes: int
    counters: Counters
    """The counters of the worker that this one replaces, so that totals never fall."""
