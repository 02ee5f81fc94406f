"""Decides which commands go into the next entry when not all of them fit (ADR 14). Pure.

Cost is counted in bytes; time is converted to bytes.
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

#: Most cost of others' commands that a client sits out for its own that took long.
DEBT_MAX: Final = 2 << 20
#: Waiting cost of all connections together; a connection above its share is held back.
HOLD_ABOVE: Final = 8 << 20
#: Waiting cost beyond the shares above which commands of the clients that are ahead are refused.
REFUSE_ABOVE = 256 << 20
#: Commands that go first.
URGENT: Final = frozenset(
    {Command.LEASE_REVOKE, Command.LEASE_CHECKPOINT, Command.ALARM, Command.PUBLISH}
)


def _is_urgent(proposal: Proposal) -> bool:
    # An ordinary command follows it in its entry, and two large ones may not fit a peer's message.
    return proposal.command in URGENT and proposal.cost <= ENTRY_COST_MIN


def sender(proposal: Proposal) -> Client:
    """The client that waits for a command; the server's own commands share one."""
    caller = proposal.caller if proposal.peer else None
    return client_of(proposal.peer, caller.user if caller else "")


class Backlog:
    """Commands that wait for an entry.

    The scheduler holds back the further requests of a connection, or lets them come. Its share
    is never below `largest`, the bytes of the largest request.

    Invariant: a held connection has commands here, so it is released at the latest with the last.
    """

    def __init__(self, scheduler: Scheduler, largest: int) -> None:
        self._scheduler = scheduler
        self._least_share = largest + RANGES_COST
        self._urgent: FairQueue[Proposal] = FairQueue()
        self._ordinary: FairQueue[Proposal] = FairQueue()
        #: Waiting cost: of all, by tenant and by connection.
        self.cost = 0
        self._tenants: dict[str, int] = {}
        self._connections: dict[str, int] = {}
        self._held: set[str] = set()
        #: The room in an entry that is kept for a command, if its client's last such took long.
        self.estimates: dict[tuple[Client, Command], int] = {}

    def __len__(self) -> int:
        return len(self._urgent) + len(self._ordinary)

    def add(self, proposal: Proposal) -> bool:
        """Queue a command; returns False if it is refused."""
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
        """Whether holding back has failed, and it is among the causes.

        Then its connection is above its share, and its tenant has half the average waiting or more.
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
            queue.charge(client, proposal.cost)
            expected = self.estimates.get((client, proposal.command), 0) if self.estimates else 0
            used += max(proposal.cost + proposal.copied, expected)
            taken.append(proposal)
        return used

    def charge(self, proposal: Proposal, seconds: float, count: int) -> None:
        """Charge a client for the time that `count` of its commands, like this one, have taken."""
        client = sender(proposal)
        cost = int(seconds * SECOND_COST)
        queue = self._urgent if _is_urgent(proposal) else self._ordinary
        queue.surcharge(client, cost, DEBT_MAX)
        self.estimates[client, proposal.command] = cost // count

    def age(self) -> None:
        """Halve the estimates; call it at regular intervals."""
        self.estimates = {
            kind: cost // 2 for kind, cost in self.estimates.items() if cost > RANGES_COST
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
