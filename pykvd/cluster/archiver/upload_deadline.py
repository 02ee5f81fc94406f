"""Limits how long a member that stops, or stops leading, waits for its archive."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from pykvd.store.archive.objects import Archive

#: The most seconds that a stopping member waits for its archive; `wait_stopped` and our systemd
#: unit allow 60.
STOP_S = 45.0
#: Seconds that a stopping member waits for an archive that makes no progress.
STALL_S = 5.0
#: The slowest upload rate that is waited for, in bytes a second. A request to the object store
#: shows no progress until it ends, so its size at this rate extends the stall timeout.
SLOWEST_UPLOAD = 50_000
_POLL_S = 0.25


class UploadDeadline:
    """A deadline for the last uploads, which also gives up early if the archive stalls.

    All waits together take at most `seconds` from now, by default STOP_S.
    """

    def __init__(self, archive: Archive, seconds: float | None = None) -> None:
        self._archive = archive
        self._loop = asyncio.get_running_loop()
        self._deadline = self._loop.time() + (seconds or STOP_S)

    @asynccontextmanager
    async def while_progressing(self) -> AsyncIterator[None]:
        """Raise TimeoutError in the block once the archive stalls or the deadline passes."""
        async with asyncio.timeout(None) as limit:
            watch = self._loop.create_task(self._expire(limit))
            try:
                yield
            finally:
                watch.cancel()

    async def _expire(self, limit: asyncio.Timeout) -> None:
        archive = self._archive
        clock = self._loop.time
        progress = archive.progress
        progressed_at = clock()
        while clock() < self._deadline:
            allowed_s = STALL_S + archive.uploading_bytes / SLOWEST_UPLOAD
            if archive.progress != progress:
                progress = archive.progress
                progressed_at = clock()
            elif clock() >= progressed_at + allowed_s:
                break
            await asyncio.sleep(_POLL_S)
        limit.reschedule(clock())
