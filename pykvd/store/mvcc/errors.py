"""The errors of the store."""

from pathlib import Path

from pykvd.common.corruption import DamagedError
from pykvd.common.etcd.errors import Code, RpcError

#: What a client gets from a member that knows that its data are corrupt; another one can answer.
CORRUPT_TEXT = "pykvd: the data of this member are corrupt"


class CompactedError(Exception):
    """The revision has been compacted."""


class FutureRevisionError(Exception):
    """The revision does not exist yet."""


class UncertainTimeError(Exception):
    """The clocks by which revisions are dated disagreed about that time."""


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
    """An open store has met `damage`. That ends a read; no command may be skipped for it."""

    def __init__(self, damage: StoreDamagedError) -> None:
        super().__init__(Code.UNAVAILABLE, CORRUPT_TEXT)
        self.damage = damage
