"""Decides which commands go into the next entry when not all of them fit (ADR 14). Pure.

Cost is counted in bytes; time is converted to bytes. A *tenant* is a user, or without auth a
client's host. A connection is *held* while the scheduler does not start its further requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.cluster.node.write.entry_limit import ENTRY_COST_MIN
from pykvd.cluster.node.write.proposal import RANGES_COST
from pykvd.common.fairqueue import SECOND_COST, Client, FairQueue, client_of
from pykvd.store.apply.commands import Command

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.node.write.proposal import Proposal
    from pykvd.net.transport.scheduler import Scheduler

#: A client whose commands were slow to apply is penalized: other clients' commands go first. This
#: is the most bytes of such commands that it has to let pass.
DEBT_MAX: Final = 2 << 20
#: The bytes of queued commands that all connections share. A connection above its share gets no
#: further requests started.
HOLD_ABOVE: Final = 8 << 20
#: With this many bytes queued beyond the connections' shares, the clients that have queued the most
#: get further commands refused.
REFUSE_ABOVE = 256 << 20
#: The kinds of commands that go into an entry before ordinary commands.
URGENT: Final = frozenset(
    {Command.LEASE_REVOKE, Command.LEASE_CHECKPOINT, Command.ALARM, Command.PUBLISH}
)


def _is_urgent(proposal: Proposal) -> bool:
    # Only small commands may go first in a Raft entry. An ordinary command follows them, and two
    # large commands together may not fit into one message to a peer.
    return proposal.command in URGENT and proposal.cost <= ENTRY_COST_MIN


def sender(proposal: Proposal) -> Client:
    """Return the client to which a command is charged; the server's own commands share one."""
    caller = proposal.caller if proposal.peer else None
    return client_of(proposal.peer, caller.user if caller else "")


class Backlog:
    """Queues the commands that do not fit the next Raft entry, and picks them fairly by client.

    The scheduler holds back the further requests of a connection, or lets them come. A connection's
    share is never below `largest`, the bytes of the largest request.

    Invariant: a held connection has commands here, so it is released at the latest with the last.
    """

    def __init__(self, scheduler: Scheduler, largest: int) -> None:
        self._scheduler = scheduler
        self._least_share = largest + RANGES_COST
        self._urgent: FairQueue[Proposal] = FairQueue()
        self._ordinary: FairQueue[Proposal] = FairQueue()
        #: The total cost of the queued commands in bytes; the two dicts split it by tenant and by
        #: connection.
        self.cost = 0
        self._tenants: dict[str, int] = {}
        self._connections: dict[str, int] = {}
        self._held: set[str] = set()
        #: By client and kind of command, an inflated size in bytes, set when such a command was
        #: slow to apply. Further ones count with that size, so fewer of them fit into a Raft entry.
        self.estimates: dict[tuple[Client, Command], int] = {}

    def __len__(self) -> int:
        return len(self._urgent) + len(self._ordinary)

    def add(self, proposal: Proposal) -> bool:
        """Queue a command; return False if its client has queued too much and is refused."""
        client = sender(proposal)
        urgent = _is_urgent(proposal)
        self._count(client, proposal.cost)
        if self.cost > REFUSE_ABOVE and not urgent and self._is_too_far_ahead(client):
            self._count(client, -proposal.cost)
            return False
        (self._urgent if urgent else self._ordinary).push(client, proposal)
        return True

    def _share(self) -> int:
        return max(self._least_share, HOLD_ABOVE // max(1, len(self._connections)))

    def _is_too_far_ahead(self, client: Client) -> bool:
        """Return whether to refuse a client because it helps to overflow the queue of commands.

        The backlog can overflow even though connections above their share start no new requests.

        The client is a cause if its connection is above its share, and its tenant has at least half
        of the average tenant's cost waiting.
        """
        share = self._share()
        return (
            self.cost > REFUSE_ABOVE + share * len(self._connections)
            and self._connections[client.connection] > share
            and 2 * self._tenants[client.tenant] * len(self._tenants) >= self.cost
        )

    def _count(self, client: Client, cost: int) -> None:
        peer = client.connection
        self.cost += cost
        _add(self._tenants, client.tenant, cost)
        waiting = _add(self._connections, peer, cost)
        share = self._share()
        if peer in self._held:
            if waiting <= share * 3 // 4:
                self._held.remove(peer)
                self._scheduler.hold(peer, held=False)
        elif waiting > share:
            self._held.add(peer)
            self._scheduler.hold(peer, held=True)

    def take(self, limit: int) -> list[Proposal]:
        """Remove and return the commands for the next entry, up to a cost of `limit` bytes.

        Urgent commands come first, but leave half of the entry to other commands that wait.
        """
        taken: list[Proposal] = []
        used = self._take(self._urgent, limit // 2, taken)
        used += self._take(self._ordinary, max(limit - used, 1), taken)
        self._take(self._urgent, limit - used, taken)
        return taken

    def _take(self, queue: FairQueue[Proposal], limit: int, taken: list[Proposal]) -> int:
        used = 0
        while queue and used < limit:
            client, proposal = queue.pop()
            self._count(client, -proposal.cost)
            queue.charge(client, proposal.cost)
            expected = self.estimates.get((client, proposal.command), 0) if self.estimates else 0
            used += max(proposal.cost + proposal.copied, expected)
            taken.append(proposal)
        return used

    def charge(self, proposal: Proposal, seconds: float, count: int) -> None:
        """Charge the client of `proposal` for the `seconds` that `count` such commands took."""
        client = sender(proposal)
        cost = int(seconds * SECOND_COST)
        queue = self._urgent if _is_urgent(proposal) else self._ordinary
        queue.surcharge(client, cost, DEBT_MAX)
        self.estimates[client, proposal.command] = cost // count

    def age(self) -> None:
        """Halve the extra size charged to commands that were slow to apply; call it regularly."""
        self.estimates = {
            kind: cost // 2 for kind, cost in self.estimates.items() if cost > RANGES_COST
        }

    def remove(self, unwanted: Callable[[Proposal], bool]) -> list[Proposal]:
        """Remove and return the queued commands for which `unwanted` is true."""
        removed = self._urgent.remove(unwanted) + self._ordinary.remove(unwanted)
        for client, proposal in removed:
            self._count(client, -proposal.cost)
        return [proposal for _, proposal in removed]


def _add(totals: dict[str, int], key: str, amount: int) -> int:
    """Add `amount` to the total under `key` and return the total; a total of 0 is deleted."""
    total = totals[key] = totals.get(key, 0) + amount
    if not total:
        del totals[key]
    return total
