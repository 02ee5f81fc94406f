"""`--audit-log writes`: a line for each change of a key, on the member that proposed it.

The log of Raft has no addresses, so only that member knows the client.
"""

from collections import deque
from collections.abc import Iterator, Sequence

from pykvd.cluster.node.audit import Audit
from pykvd.cluster.node.proposals import Proposal
from pykvd.common.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.mvcc.store import Events


class WriteAudit:
    """Collects the changes of a batch, and matches them with its commands by their revisions."""

    def __init__(self, audit: Audit, member_id: int) -> None:
        self._audit = audit
        self._member_id = member_id
        self._changes: deque[tuple[int, Events]] = deque()

    def changed(self, revision: int, events: Events) -> None:
        """Collect the changes of a revision (`Applier.listeners`)."""
        self._changes.append((revision, events))

    def applied(
        self, origin: int, proposals: Sequence[Proposal], outcomes: Sequence[bytes | RpcError]
    ) -> Iterator[None]:
        """Write the lines of a batch of the member `origin`; yields after each.

        There are no `proposals` if this member no longer waited for the batch, after a timeout or a
        restart. The client is then unknown.
        """
        changes, self._changes = self._changes, deque()
        if origin != self._member_id:
            return
        for proposal, outcome in zip(proposals, outcomes, strict=True):
            if changes and isinstance(outcome, bytes):
                # The first command that is answered with a revision has made it.
                revision = _revision(outcome)
                user = proposal.caller.user if proposal.caller else ""
                while changes and changes[0][0] <= revision:
                    method = proposal.command.name.lower()
                    yield from self._write(method, user, proposal.peer, *changes.popleft())
        for revision, events in changes:
            yield from self._write("unknown", "", "", revision, events)

    def _write(
        self, method: str, user: str, peer: str, revision: int, events: Events
    ) -> Iterator[None]:
        for event in events:
            action = "delete" if event.record_id & TOMBSTONE else "put"
            self._audit.wrote(action, method, user, peer, event.key, revision)
            yield


def _revision(response: bytes) -> int:
    """The revision of a response; it begins with its header, which is shorter than 128 bytes."""
    if not response.startswith(b"\x0a"):
        return 0
    return rpc.ResponseHeader.FromString(response[2 : 2 + response[1]]).revision
