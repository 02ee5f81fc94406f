"""The archive of a cluster: its objects, their names and their format.

Start reading at `names`, `timeline` and `catalog`: what a listing can restore. Then
`timestamps` (at which times), `replay`, `retention` and its `judge` of snapshots. `succession`
relates timelines by their `links`, `spent_links` removes old ones, and `notices` tells the user;
`format_1` has the old format's exceptions. `container` and `changes` are the formats of objects;
`objects` keeps them in `stores` or an `object_store`. This package does not use a server:
`pykvd.cluster.archiver.archiver` fills an archive, `pykvd.backup` lists and restores.
"""

from pykvd.common import formats

FORMAT = formats.BACKUP
#: The `meta` entry of a restored store that holds, in hex, the number of the timeline (one
#: cluster's series of backups) that the store continues.
PARENT_KEY = b"backup_parent"
#: The `meta` entry of a store that was restored to an archive's newest state. It holds the name of
#: the last backup object that the restored timeline had at that time.
PARENT_END_KEY = b"backup_parent_end"
#: In the table `meta` of a restored store: present if --if-missing restored the newest state.
DEPLOYED_KEY = b"backup_deployed"
#: In the table `meta` of a restored store: the identity and the running checksum of the store that
#: --replace has set aside.
REPLACED_KEY = b"backup_replaced"


class ArchiveError(Exception):
    """The archive cannot be used, or does not have what was requested; the text says why."""


class NewerArchiveError(ArchiveError):
    """A newer pykvd wrote the archive or an object in it; the data is intact."""

    def __init__(self, name: object, version: int) -> None:
        super().__init__(
            f"{name} was {formats.WRITTEN_BY_NEWER}, version {version} of its format, and this one "
            f"knows version {FORMAT}: use a newer one"
        )


class RefusedError(ArchiveError):
    """A revision or time cannot be restored; the text advises the revision `nearest`, if any."""

    def __init__(self, text: str, nearest: int | None) -> None:
        super().__init__(text)
        self.nearest = nearest


class StoreError(ArchiveError):
    """An operation on the archive's directory or object store failed, perhaps temporarily."""


class DeniedError(StoreError):
    """The directory or object store does not permit an operation to this user."""


class FullError(StoreError):
    """The directory is full or the bucket at its quota, so deleting objects makes room."""


class WrongKeyError(ArchiveError):
    """None of the given encryption keys can decrypt an archived object."""


class MissingError(ArchiveError):
    """An object that the archive's listing showed is no longer there."""
