"""Remembers the clusters that a member has seen, for `startup_policy` at later starts."""

from pathlib import Path

from pykvd.common.corruption import FORCE_ADVICE
from pykvd.common.files import durable, layout


class KnownCluster:
    """A file that records that this member has seen a cluster, so that it bootstraps no other.

    The file is in the directory `member`. An operator who deletes it allows a bootstrap.
    """

    _NAME: str = layout.CLUSTER_SEEN
    _REFUSAL = (
        "this member has seen a cluster with data ({evidence}) and bootstraps no other. Start "
        f"that cluster's members again; if its majority is lost, choose one, {FORCE_ADVICE}. "
        "Only if all its data are gone for good, delete {path} on every member"
    )

    def __init__(self, member: Path) -> None:
        self.path = member / self._NAME

    def note(self, evidence: str) -> None:
        """Record why this member knows of a cluster, unless the file exists. Raises OSError."""
        if not self.path.exists():
            durable.make_directory(self.path.parent, 0o700)
            durable.write_file(self.path, evidence.encode(errors="replace"))

    def forget(self) -> None:
        """Delete the record of a known cluster, so that this member may bootstrap one again."""
        self.path.unlink(missing_ok=True)

    def refusal(self) -> str:
        """Why this member must not start a cluster; empty if it may."""
        try:
            evidence = self.path.read_text(errors="replace")
        except FileNotFoundError:
            return ""
        return self._REFUSAL.format(evidence=evidence, path=self.path)


class OldCopy(KnownCluster):
    """A file that records that this member's data are an old copy, so it must not lead alone."""

    _NAME = layout.OLD_COPY
    _REFUSAL = (
        "this member has an old copy of its data ({evidence}). Move its data directory away, so "
        "that it joins as a new member. Only if all newer data are gone for good, "
        f"{FORCE_ADVICE}"
    )


class DiscoveryReceipt:
    """A file that shows that this directory has registered at a discovery service.

    It tells a member that crashed while it waited for the others from one that has lost its data.
    """

    def __init__(self, member: Path) -> None:
        self._path = member / layout.REGISTERED

    def note(self, member_id: int) -> None:
        """Record that the member is about to register under this id. Raises OSError."""
        durable.make_directory(self._path.parent, 0o700)
        durable.write_file(self._path, b"%x" % member_id)

    def has(self, member_id: int) -> bool:
        """Whether the member has registered under this id, which depends on the token."""
        return self._path.exists() and self._path.read_bytes() == b"%x" % member_id

    def forget(self) -> None:
        """Delete the file, because the member has data now."""
        self._path.unlink(missing_ok=True)


class KnownCopies:
    """Remembers the identities of clusters that began as a copy, in the file `member/copies`.

    The file has one identity on each line.
    """

    #: Only this many identities of copied clusters are kept, the newest. Dropping one is harmless,
    #: because a copy that still runs is soon recorded again.
    LIMIT = 64

    def __init__(self, member: Path) -> None:
        self._path = member / layout.COPIES
        try:
            self.identities = tuple(self._path.read_text(errors="replace").split())
        except FileNotFoundError:
            self.identities = ()

    def note(self, identities: set[str]) -> None:
        """Add cluster identities to the file; after an OSError they last only until a restart."""
        if new := sorted(identities.difference(self.identities)):
            self.identities = (*self.identities, *new)[-self.LIMIT :]
            durable.write_file(self._path, "\n".join(self.identities).encode(errors="replace"))
