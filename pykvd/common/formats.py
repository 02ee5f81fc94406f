"""Numbers of the formats in which pykvd writes its files.

A change that older versions would misread raises the number: a new kind of record, command or
table, or a new meaning of an old one. Files without one are of version 0.1.0, whose format is 1.

These are the newest formats that this release reads. Log, store and snapshots are written in the
format that has the number of the cluster's feature level (`pykvd.common.levels`).
"""

LOG = 7
"""The format number of the write-ahead log, stored in the head of every segment."""
STORE = 7
"""The format number of the store, kept in its table `meta`."""
SNAPSHOT = 7
"""The format number of a snapshot, kept in `meta`: the file is a store followed by a digest."""
BACKUP = 2
"""The format number in the name and the head of every object of an archive."""
BACKUP_LINK = 1
"""The format number in an archive's names `link-*`; those with another number are ignored."""
BACKUP_MARK = 1
"""The format number in `member/archive-mark`, which is replaced if it has another number."""
BUMP_REVISION = 1_000_000_000
"""By default, a restore or --force-new-cluster skips at least this many revisions."""
RESTORE_MARKER = b"\0pykvd/restored/"
"""The prefix of the key that a restore puts and deletes; see `store/mvcc/gaps.py`."""
REVISION_DIGITS = 19
"""The most decimal digits of a revision."""
DAEMON_HOLDINGS = 1
"""The format number in the names `daemon/holdings-*`; a daemon leaves other numbers alone."""
DAEMON_LEASES = 1
"""The format number in `daemon/leases`, which is ignored if it has another number."""
DAEMON_SETTINGS = 1
"""The format number in `daemon/settings.json` of `pykvd.open`; it is independent of the level."""
DAEMON_TABLE = 1
"""The format number that begins a daemon's change table; a client ignores one with another."""
INITIAL_DATA = 1
"""The format number in `member/initial-data`, which is ignored if it has another number."""
OLD_TIMES = 1
"""The format number in `member/old-times`, which is replaced if it has another number."""
#: The size limit for unpacking a snapshot: twice the largest database that etcd recommends.
UNPACKED_BYTES = 16 << 30

#: Other releases look for this text in a daemon's failure message, so it must not change.
WRITTEN_BY_NEWER = "written by a newer pykvd"


class NewerFormatError(Exception):
    """A file needs a newer pykvd. It is intact, and nothing was changed."""

    def __init__(self, source: object, version: int, known: int, what: str = "") -> None:
        """Build the error for `source`, whose format `version` is newer than the `known` one.

        `what` names an unknown part of the file; with it, `version` is a lower bound.
        """
        number = f"{version} or later" if what else str(version)
        super().__init__(
            f"{source} was {WRITTEN_BY_NEWER}, version {number} of its format"
            f"{f' ({what})' if what else ''}, and this one knows version {known}: the data are "
            "whole and unchanged; start the newer pykvd again"
        )


def marker_key(restored: int) -> bytes:
    """Return the marker key of a restore that has raised the store's revision to `restored`.

    The restore puts that key and deletes it again, so the history shows where revisions were
    skipped.
    """
    # The revision in the key makes each marker unique, and sorts the markers by age.
    return RESTORE_MARKER + str(restored).zfill(REVISION_DIGITS).encode()
