"""Notices that another store, such as a clone of this one, writes into this store's timeline."""

import asyncio
from collections.abc import Iterator
from functools import partial

from pykvd.cluster.archiver.own_timeline import had_state
from pykvd.cluster.archiver.parts import Parts
from pykvd.common.etcd.errors import RpcError
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.names import Name
from pykvd.store.archive.timeline import Archived, RestorableTimeline

#: Seconds to wait for a majority to confirm that this member has all committed entries.
CONFIRM_S = 1.0


class SoleWriter:
    """Uploads objects, and detects a clone that writes into the same timeline.

    Each listed object that this writer does not know is compared with the store's past.
    """

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._source = parts.source
        self._term = self._source.raft.term
        self._removed = len(self._source.applier.membership.removed)
        #: The newest object in the last listing of the archive. Objects that another store writes
        #: into the timeline would follow it.
        self._listed: Name | None = None
        #: The recent archived objects that are known to be this cluster's: those that this writer
        #: found at its start, uploaded, or compared with the store.
        self._known: set[Name] = set()
        #: An object that another store wrote into this timeline, once one is found.
        self.foreign: Name | None = None

    def begin_after(self, timeline: RestorableTimeline) -> None:
        """Accept the objects that a timeline has so far as this cluster's own."""
        self._listed = timeline.newest
        self._known = {name for name, _ in timeline.objects if not self._is_passed(name)}

    async def write(self, name: Name, content: Iterator[bytes], *, compress: bool) -> int:
        """Upload an object and return its size; delete it again if a clone has written too.

        Raises ArchiveError.
        """
        archive = self._parts.archive
        run = self._parts.run
        self._known.add(name)
        size: int = await run(partial(archive.write, name, content, compress=compress))
        catalog = await run(partial(archive.catalog, self._listed or name))
        await self.confirm(catalog.timeline(name.timeline))
        if self.foreign:
            await run(partial(archive.remove, [Archived(name, size)]))
            raise ArchiveError(f"another store writes into timeline {name.timeline.short}")
        return size

    async def confirm(self, listed: RestorableTimeline | None) -> bool:
        """Return whether this cluster, not a clone, wrote all listed objects; False if unknown."""
        for name, _ in reversed(listed.objects if listed else ()):
            if self.foreign or self._is_passed(name):
                break
            if name in self._known:
                continue
            try:
                is_foreign = await self._is_foreign(name)
            except (RpcError, TimeoutError):
                return False
            if is_foreign:
                self.foreign = name
            self._known.add(name)
        if listed and not self._is_passed(listed.newest):
            self._listed = listed.newest
            self._known = {each for each in self._known if not self._is_passed(each)}
        return not self.foreign

    def _is_passed(self, name: Name) -> bool:
        """Return whether an object is older than the last listed one, and so needs no check.

        A clone that wrote such an object leaves the timeline by itself.
        """
        return self._listed is not None and name.order < self._listed.order

    def _has_own_term(self, name: Name) -> bool:
        """Return whether an archived object's Raft term proves that a clone wrote it.

        Each start raises the term. So an object with this member's term, or a later term, comes
        from another process, such as an idle clone.
        """
        membership = self._source.applier.membership
        is_alone = len(membership.members) == 1 and len(membership.removed) == self._removed
        return is_alone and name.term >= self._term

    async def _is_foreign(self, name: Name) -> bool:
        if self._has_own_term(name):
            return True
        async with asyncio.timeout(CONFIRM_S):
            await self._source.reads.read_barrier()
        return await had_state(self._parts, name) is False
