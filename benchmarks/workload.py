"""What a workload is."""

from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass

from benchmarks.closed_loop import Outcome, Share


@dataclass(frozen=True, slots=True)
class Workload:
    """Load that generator processes make together on a running server.

    Each process awaits `run` with its share. `needs_keys` asks for the keys of
    `benchmarks.workloads.dataset` to be there first. With `tls` the share's port is that for TLS.
    `prepare` is awaited with the server's port before, and what it does stays done.
    `connect_seconds` are for connections and watchers, before the warm-up.
    """

    name: str
    about: str
    run: Callable[[Share], Awaitable[Outcome]]
    single_process: bool = False
    needs_keys: bool = False
    tls: bool = False
    prepare: Callable[[int], Coroutine[None, None, None]] | None = None
    connect_seconds: float = 0.4
