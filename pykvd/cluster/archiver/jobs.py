"""The archiver's background tasks."""

import asyncio
from collections.abc import Callable, Coroutine
from enum import Enum, auto


class Job(Enum):
    """A kind of background work of the archiver; at most one task of each kind runs."""

    SNAPSHOT = auto()
    LOG = auto()
    SPILL_CHANGES = auto()
    CHECK = auto()
    RESUME_PRUNING = auto()
    PRUNE = auto()
    LEAVE = auto()
    CHECK_AS_FOLLOWER = auto()


class Jobs(dict[Job, asyncio.Task[None]]):
    """The archiver's running tasks, by the kind of job."""

    def spawn(self, job: Job, work: Callable[[], Coroutine[None, None, None]]) -> None:
        """Start a job, unless it is running."""
        if job not in self:
            task = self[job] = asyncio.get_running_loop().create_task(work())
            task.add_done_callback(lambda _: self.get(job) is task and self.pop(job))

    async def wait_for(self, job: Job) -> None:
        """Wait until a job has ended, if it is running."""
        if task := self.get(job):
            await asyncio.wait([task])

    def cancel(self, *jobs: Job) -> None:
        """Cancel the tasks of the given jobs, if they are running."""
        for job in jobs:
            if task := self.pop(job, None):
                task.cancel()
