"""Keeps the times of revisions that are too old for `RevisionTimes`, for compaction by age."""

from contextlib import suppress
from pathlib import Path

from pykvd.common import formats
from pykvd.common.files import durable, layout

#: The least time between two samples: one hour, because auto compaction runs no more often.
SPACING_NS = 3600 * 10**9


class OldTimes:
    """Keeps hourly (time, revision) samples that the store has dropped, for auto compaction.

    The file `member/old-times` has its format, then a time and a revision on each line.

    A member without it only compacts later, so a file that cannot be read is replaced.
    """

    def __init__(self, member: Path) -> None:
        self._path = member / layout.OLD_TIMES
        self._samples: list[tuple[int, int]] = []
        with suppress(OSError, ValueError):
            number, *lines = self._path.read_text().splitlines()
            if int(number) == formats.OLD_TIMES:
                self._samples = [(int(at), int(revision)) for at, revision in map(str.split, lines)]

    def revision_at(self, time_ns: int) -> int:
        """The newest revision that is known to have existed at that time; 0 for none."""
        return max((revision for at, revision in self._samples if at <= time_ns), default=0)

    def newest_first(self) -> list[int]:
        """The times of the samples, from the newest revision to the oldest."""
        return [time_ns for time_ns, _ in reversed(self._samples)]

    def is_due(self, time_ns: int) -> bool:
        """Whether `time_ns` is far enough from the last saved sample for a new one to be saved."""
        return not self._samples or abs(time_ns - self._samples[-1][0]) >= SPACING_NS

    def note(self, time_ns: int, revision: int, *, compacted: int) -> None:
        """Add a (time, revision) sample to the file, and drop the samples of compacted revisions.

        After an OSError the sample is known only until a restart.
        """
        kept = [each for each in self._samples if compacted < each[1] < revision]
        self._samples = [*kept, (time_ns, revision)]
        lines = "".join(f"{at} {each}\n" for at, each in self._samples)
        durable.write_file(self._path, f"{formats.OLD_TIMES}\n{lines}".encode())
