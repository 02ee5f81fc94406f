"""Warns of queue jobs in the format of 0.15.0 and earlier, whose delays no command can copy."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from pykvctl.session import Session
from pykvd.client.history.differences import Difference
from pykvd.client.services.recipe_keys import is_old_job
from pykvd.common.gotext.quoting import quote


def warn_of_old_jobs(session: Session, keys: Iterable[bytes]) -> None:
    """Warn if some of the keys that a command writes or exports are such jobs."""
    if jobs := sorted(filter(is_old_job, keys)):
        session.streams.error_line(
            f"Warning: jobs that 0.15.0 or earlier has stored lose their delays, and can run at "
            f"once: {len(jobs)}, such as {quote(jobs[0])}"
        )


@contextmanager
def warning_of_old_jobs(
    session: Session, changes: Iterable[Difference]
) -> Iterator[Iterator[Difference]]:
    """Pass changes on, and warn of the old jobs that they add, also if the command fails midway."""
    added = []

    def noted() -> Iterator[Difference]:
        for change in changes:
            if change.before is None and is_old_job(change.key):
                added.append(change.key)
            yield change

    try:
        yield noted()
    finally:
        warn_of_old_jobs(session, added)
