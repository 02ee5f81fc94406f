"""Decides which commands go into the next entry when not all of them fit (ADR 14). Pure.

Cost is counted in bytes; time is converted to bytes.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from pykvd.common.fairqueue import Client, FairQueue, client_of
from pykvd.store.apply.commands import Command, Request
from pykvd.store.mvcc.operations import DeleteOp, TxnOp

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.node.proposals import Proposal

#: Cost of a command beside its bytes.
COMMAND_COST: Final = 256
#: The same for a command with ranges of keys, until its client's commands were timed.
RANGES_COST: Final = 4096
#: Cost of a second of applying.
SECOND_COST: Final = 32 << 20
#: Bounds of the cost of an entry; its last command may exceed them.
ENTRY_COST_MIN: Final = 256 << 10
ENTRY_COST_MAX = 4 << 20
#: Waiting cost of all connections together; a connection above its share is not read.
HOLD_ABOVE: Final = 8 << 20
#: Waiting cost above which commands of the clients that are ahead are refused.
REFUSE_ABOVE = 256 << 20
#: Commands that go first.
URGENT: Final = frozenset(
    {Command.LEASE_REVOKE, Command.LEASE_CHECKPOINT, Command.ALARM, Command.PUBLISH}
)


def cost_of(request: Request) -> int:
    """The cost of a command beside its bytes."""
    if isinstance(request, TxnOp):
        return COMMAND_COST if request.single_keys else RANGES_COST
    return RANGES_COST if isinstance(request, DeleteOp) and request.range_end else COMMAND_COST


def sender(proposal: Proposal) -> Client:
    """The client that waits for a command; the server's own commands share one."""
    caller = proposal.caller if proposal.peer else None
    return client_of(proposal.peer, caller.user if caller else "")


class EntryLimit:
    """The cost of a full entry: as small as keeps disks and network busy.

    Every client waits for the entries before its own, so they should be small. But a slow disk or a
    long round trip needs large ones. As in TCP Vegas, the limit grows while entries take hardly
    longer than the fastest one, and shrinks when they queue.
    """

    def __init__(self) -> None:
        self.cost = ENTRY_COST_MIN
        self._fastest = inf

    def observe(self, seconds: float, *, full: bool) -> None:
        """Record the time from proposing an entry to its commit; `full` if commands wait."""
        self._fastest = min(self._fastest, seconds)
        if seconds > 2 * self._fastest + 0.02:
            self.cost = max(ENTRY_COST_MIN, self.cost // 2)
        elif full and seconds < 1.5 * self._fastest + 0.01:
            self.cost = min(ENTRY_COST_MAX, self.cost * 5 // 4)


class Backlog:
    """Commands that wait for an entry. `hold(peer, held)` stops or resumes reading a connection.

    Invariant: a held connection has commands here, so it is released at the latest with the last.
    """

    def __init__(self, hold: Callable[[str, bool], None]) -> None:
        self._hold = hold
        self._urgent: FairQueue[Proposal] = FairQueue()
        self._ordinary: FairQueue[Proposal] = FairQueue()
        #: Waiting cost: of all, by tenant and by connection.
        self.cost = 0
        self._tenants: dict[str, int] = {}
        self._connections: dict[str, int] = {}
        self._held: set[str] = set()
        #: Expected cost of the next command, for clients whose commands took long to apply.
        self.estimates: dict[Client, int] = {}

    def __len__(self) -> int:
        return len(self._urgent) + len(self._ordinary)

    def add(self, proposal: Proposal) -> bool:
        """Queue a command; returns False if it is refused."""
        client, urgent = sender(proposal), proposal.command in URGENT
        self._count(client, proposal.cost)
        if self.cost > REFUSE_ABOVE and not urgent and self._is_ahead(client):
            self._count(client, -proposal.cost)
            return False
        (self._urgent if urgent else self._ordinary).push(client, proposal)
        return True

    def _is_ahead(self, client: Client) -> bool:
        """Whether both its tenant and its connection have half the average waiting, or more."""
        return (
            2 * self._tenants[client.tenant] * len(self._tenants) >= self.cost
            and 2 * self._connections[client.connection] * len(self._connections) >= self.cost
        )

    def _count(self, client: Client, cost: int) -> None:
        peer = client.connection
        self.cost += cost
        _add(self._tenants, client.tenant, cost)
        waiting = _add(self._connections, peer, cost)
        share = HOLD_ABOVE // max(1, len(self._connections))
        if peer in self._held:
            if waiting <= share * 3 // 4:
                self._held.remove(peer)
                self._hold(peer, False)
        elif waiting > share:
            self._held.add(peer)
            self._hold(peer, True)

    def take(self, limit: int) -> list[Proposal]:
        """The commands of the next entry, up to a cost of `limit`.

        Urgent ones come first, but leave half of the entry to others that wait.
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
            cost = proposal.cost
            if proposal.command is not Command.PUT:
                cost = max(cost, self.estimates.get(client, 0))
            queue.charge(client, cost)
            used += cost
            taken.append(proposal)
        return used

    def charge(self, proposal: Proposal, seconds: float) -> None:
        """Record the time that a client's commands took to apply: its next ones cost as much."""
        self.estimates[sender(proposal)] = int(seconds * SECOND_COST)

    def age(self) -> None:
        """Halve the estimates; call it at regular intervals."""
        self.estimates = {
            client: cost // 2 for client, cost in self.estimates.items() if cost > RANGES_COST
        }

    def remove(self, unwanted: Callable[[Proposal], bool]) -> list[Proposal]:
        """Take out and return the unwanted commands."""
        removed = self._urgent.remove(unwanted) + self._ordinary.remove(unwanted)
        for client, proposal in removed:
            self._count(client, -proposal.cost)
        return [proposal for _, proposal in removed]


def _add(totals: dict[str, int], key: str, amount: int) -> int:
    """Add to a total and return it; totals of 0 are dropped."""
    total = totals[key] = totals.get(key, 0) + amount
    if not total:
        del totals[key]
    return total
