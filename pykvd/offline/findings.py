"""What `verify` can find wrong in a member's directory or a snapshot."""

from dataclasses import dataclass
from enum import StrEnum


class Severity(StrEnum):
    """How bad a finding is."""

    DAMAGE = "damage"
    """The data is corrupt; the member must not start."""
    NEWER = "newer"
    """A newer pykvd wrote the data; this one must not start."""
    NOTE = "note"
    """The data can be used: the next start repairs it, or the text says how."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem in a file, with its remedy; `offset` is in bytes, or -1 if it is unknown."""

    severity: Severity
    file: str
    offset: int
    text: str
    way_out: str = ""

    @property
    def place(self) -> str:
        """The file and the byte offset of the problem, as a message shows them."""
        return f"{self.file} at byte {self.offset}" if self.offset >= 0 else self.file
