"""Bundles the dependencies that the archiver's classes share."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from pykvd.cluster.archiver.archive_position import PositionKeeper
from pykvd.cluster.archiver.archive_state import ArchiveState
from pykvd.cluster.archiver.change_journal import Journal
from pykvd.cluster.archiver.source import Source
from pykvd.store.archive.objects import Archive

Run = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Runs blocking work, and returns its result."""


class Parts(NamedTuple):
    """The dependencies that the archiver's classes share."""

    source: Source
    archive: Archive
    journal: Journal
    state: ArchiveState
    run: Run
    positions: PositionKeeper
