"""Makes one member a cluster of its own after the majority is lost (--force-new-cluster).

The member appends the removal of every other member to its log, as if a majority had agreed.
Everything else in the log stays, including entries not known to be committed, because the lost
members may have acknowledged them. The cluster gets a new random identity, by which it is told
apart from the lost members if they come back. It also jumps to a far higher revision, because the
lost members may have given out revisions that this member never saw.
"""

from pykvd.cluster.node.reconfigurer import as_conf_change
from pykvd.common.clock_revisions import clock_revision
from pykvd.common.levels import Level
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.raft import ConfChange, ConfChangeKind, EntryKind, HardState
from pykvd.store.apply.cluster_state import Skip, identity_request
from pykvd.store.apply.commands import BatchId, Command, encode_batch
from pykvd.store.datadir.storage import Storage
from pykvd.store.membership import Action, Member, MemberChange
from pykvd.store.wal import EntryRecord
from pykvd.store.wal import HardState as HardStateRecord

#: --force-new-cluster raises the term by this much. The cluster's id stays, and clients may have
#: seen elections that this member has missed; some clients take a lower term for a stale member.
TERM_GAP = 1000


class RemovedMemberError(Exception):
    """Raised for --force-new-cluster on a member whose log shows that it was removed."""


def expel_others(storage: Storage, identity: str, time_ns: int, *, holds_level: bool) -> None:
    """Remove all other members, if there are any, and give the cluster the new `identity`.

    `time_ns` is the present time, from which the cluster's next revision is computed. With
    `holds_level` (--hold-level) the cluster's feature level is not raised.

    Call it before a node starts on the storage. The ids of the other members can never join again.
    A power failure may leave only some of the new log records on disk; they take effect only when
    all are there, and the next call writes the missing ones. Raises RemovedMemberError.
    """
    own = storage.identity.member_id
    members = _member_ids(storage)
    if own not in members:
        raise RemovedMemberError(
            f"member {own:x} was removed from its cluster and cannot form a new one: do that "
            "on a member that is left, or `pykvctl snapshot restore`"
        )
    others = [each for each in members if each != own]
    # Go on even if the log already removes all others: after a power failure, the hard state that
    # commits those removals may still be missing.
    if not others and storage.conf_state.members() == (own,):
        return
    replay = storage.replay
    state = storage.hard_state
    term = max(state.term, replay.entries[-1].term if replay.entries else replay.snapshot.term)
    term += TERM_GAP
    # Promote the remaining member before removing the others, since it may be a learner.
    changes = [_change(Action.PROMOTE, own), *(_change(Action.REMOVE, each) for each in others)]
    contents = [(EntryKind.CONF_CHANGE, as_conf_change(change).encode()) for change in changes]
    skip = Skip(clock_revision(time_ns), relies_on_clock=True)
    request = identity_request(identity, replaces=True, skip=skip)
    commands = [(Command.PUBLISH, request.SerializeToString())]
    if not holds_level:
        commands.insert(0, (Command.LEVEL, LevelRequest(level=Level.V0_16).SerializeToString()))
    contents += [
        (EntryKind.NORMAL, encode_batch(BatchId(0, 0), time_ns, [each])) for each in commands
    ]
    entries = [
        EntryRecord(term, index, *content)
        for index, content in enumerate(contents, replay.last_index + 1)
    ]
    committing_state = HardStateRecord(term, 0, entries[-1].index)
    records: list[EntryRecord | HardStateRecord] = [*entries, committing_state]
    storage.wal.commit(records)
    for record in records:
        replay.feed(record)
    storage.hard_state = HardState(
        committing_state.term, committing_state.vote, committing_state.commit
    )


def _member_ids(storage: Storage) -> list[int]:
    """Return the member ids as of the log's last entry, including any whose addition failed."""
    members = set(storage.conf_state.members())
    for entry in storage.replay.entries:
        if entry.kind != EntryKind.CONF_CHANGE or not entry.data:
            continue
        for change in ConfChange.decode(entry.data).changes:
            if change.kind is ConfChangeKind.REMOVE:
                members.discard(change.node)
            else:
                members.add(change.node)
    return sorted(members)


def _change(action: Action, member_id: int) -> MemberChange:
    return MemberChange(action, Member(member_id, "", ()), origin=0, sequence=0)
