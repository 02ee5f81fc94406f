"""Checks that a log and a store belong together, and that the end of the log is not missing.

The log has every entry on disk before the store gets it, with one exception: a crash after
installing another member's snapshot, before the log got its snapshot record. In any other case a
store that is ahead of its log proves that the end of the log is lost, and perhaps acknowledged
writes with it.
"""

from typing import NamedTuple

from pykvd.store.wal import Replay, ReplayError

#: Identifies a Raft log entry by its (index, term).
EntryId = tuple[int, int]


class MismatchError(Exception):
    """The log and the store are from different members or times; the text has the details."""


class StoreFacts(NamedTuple):
    """What a store records about its origin and state."""

    applied: EntryId
    """The last entry that it holds."""
    bootstrap_entry: EntryId
    """The (index, term) that bootstrapped members start from."""
    installed: EntryId | None
    """Its last entry when it was received from another member, if it was."""
    cluster_id: int | None
    """None in stores that do not record it."""
    may_be_received: bool
    """Whether it may have been received from another member without recording that."""


def check_together(replay: Replay, log_cluster_id: int, store: StoreFacts) -> None:
    """Check a log against its store, before anything is changed.

    Raises MismatchError, and ReplayError where the end of the log is missing.
    """
    if store.cluster_id is not None and store.cluster_id != log_cluster_id:
        raise MismatchError(
            f"the log is of cluster {log_cluster_id:x}, the store of cluster {store.cluster_id:x} "
            "(if pykvd 0.1.0 restored this directory from a later release's snapshot: start 0.1.0 "
            "on it, save a snapshot, and restore that with this release)"
        )
    index, term = store.applied
    snapshot = replay.snapshot
    if index < snapshot.index:
        raise MismatchError(
            f"the store is at entry {index}, but the log begins behind entry {snapshot.index}: "
            "the store is an old one"
        )
    # A bootstrap writes the commit index to the log before the snapshot record, and may have
    # crashed between the two. So the bootstrap entry may be committed without being in the log.
    committed = replay.hard_state.commit
    if committed > max(replay.last_index, store.bootstrap_entry[0]):
        raise ReplayError(
            f"the log ends with entry {replay.last_index}, but entry {committed} was committed"
        )
    if store.applied in (store.bootstrap_entry, store.installed) or store.may_be_received:
        return
    if index > replay.last_index:
        raise ReplayError(
            f"the log ends with entry {replay.last_index}, but the store holds entry {index}"
        )
    log_term = (
        snapshot.term
        if index == snapshot.index
        else replay.entries[index - snapshot.index - 1].term
    )
    if log_term != term:
        raise MismatchError(
            f"entry {index} is of term {log_term} in the log and of term {term} in the store: "
            "the log is an old one"
        )
