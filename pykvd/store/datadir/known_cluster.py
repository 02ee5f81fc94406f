"""Remembers that a member without data has seen a live cluster, so that it bootstraps no other."""

from pathlib import Path

from pykvd.common.system import sync_file
from pykvd.store.mvcc.environment import fsync_directory

FILE_NAME = "cluster-seen"


def write_durably(path: Path, content: bytes) -> None:
    """Replace a small file in one step that survives a crash. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    new = path.with_suffix(".new")
    with new.open("wb") as file:
        file.write(content)
        file.flush()
        sync_file(file.fileno())
    new.replace(path)
    fsync_directory(path.parent)


class KnownCluster:
    """A file in the directory `member`. An operator who deletes it allows a bootstrap."""

    def __init__(self, member: Path) -> None:
        self._path = member / FILE_NAME

    def note(self, evidence: str) -> None:
        """Remember the first evidence of a cluster. Raises OSError."""
        if not self._path.exists():
            write_durably(self._path, evidence.encode(errors="replace"))

    def forget(self) -> None:
        """Allow a bootstrap again."""
        self._path.unlink(missing_ok=True)

    def refusal(self) -> str:
        """Why this member must not bootstrap a cluster; empty if it may."""
        try:
            evidence = self._path.read_text(errors="replace")
        except FileNotFoundError:
            return ""
        return (
            f"this member has seen a cluster with data ({evidence}) and bootstraps no other. Start "
            "that cluster's members again, one with --force-new-cluster if its majority is lost. "
            f"Only if all its data are gone for good, delete {self._path} on every member"
        )
