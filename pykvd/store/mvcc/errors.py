"""The errors of the store."""

from pathlib import Path

from pykvd.common.corruption import DamagedError
from pykvd.common.etcd.errors import Code, RpcError

#: The error text that a client gets from a member whose data are known to be corrupt; another
#: member can serve the request.
CORRUPT_TEXT = "pykvd: the data of this member are corrupt"


class CompactedError(Exception):
    """The revision has been compacted."""


class FutureRevisionError(Exception):
    """The revision does not exist yet."""


class UncertainTimeError(Exception):
    """A time cannot be mapped to a revision, because the members' clocks disagreed about it."""


class StoreDamagedError(DamagedError):
    """A data file is corrupt; nothing was changed on disk."""

    def __init__(self, file: Path, offset: int, reason: str) -> None:
        where = f"{file} at byte {offset}" if offset >= 0 else str(file)
        super().__init__(f"store damaged: {where}: {reason}")
        self.file = Path(file)
        self.offset = offset
        self.reason = reason


class StoreCutShortError(StoreDamagedError):
    """The end of a data file is missing."""


class CorruptStoreError(RpcError):
    """An open store has found `damage` in its file.

    The error ends a read. A command that meets it must not be skipped.
    """

    def __init__(self, damage: StoreDamagedError) -> None:
        super().__init__(Code.UNAVAILABLE, CORRUPT_TEXT)
        self.damage = damage
