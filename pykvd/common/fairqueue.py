"""A queue that serves clients fairly by the cost of their items; it does no I/O.

This is start-time fair queueing (Goyal, Vin and Cheng, 1996) on two levels: tenants share the
service equally, and the connections of a tenant share its part. Cost is charged after the service,
so it can be a measured time. A client earns no credit while it has nothing in the queue.
"""

from collections import deque
from collections.abc import Callable
from heapq import heapify, heappop, heappush, heapreplace
from typing import Final, Generic, NamedTuple, TypeVar

T = TypeVar("T")

#: A fair queue that measures each client's cost in bytes charges this many for one second of work.
SECOND_COST: Final = 32 << 20


class Client(NamedTuple):
    """The sender of a request."""

    tenant: str
    """The client's user, or its address without the port if there is no user."""
    connection: str
    """The client's address with its port, which identifies one connection."""


def client_of(peer: str, user: str = "") -> Client:
    """The client at the address `peer` (see `net.transport.Call.peer`); `user` if auth is on."""
    return Client(f"user {user}" if user else peer.rpartition(":")[0] or peer, peer)


class _Shares:
    """Orders the waiting users, hosts or connections by the work done for each, least first.

    A key is a tenant or a connection, and its service is counted in virtual time.
    """

    def __init__(self) -> None:
        #: The work done so far for the tenant or connection that was chosen last. A client that
        #: returns to the queue is counted as having had at least this much, so it earns no credit
        #: while idle.
        self._floor = 0.0
        #: A new tenant or connection is counted as having had this much work done for it. The value
        #: rises whenever work is charged; otherwise a stream of newcomers would starve the old
        #: ones.
        self._start = 0.0
        self._served: dict[str, float] = {}
        #: A heap of the waiting tenants or connections, as (work done for it, order of arrival,
        #: name). The amount of work may be stale; `first` refreshes it.
        self._waiting: list[tuple[float, int, str]] = []
        self._arrivals = 0

    def enter(self, key: str) -> None:
        """Add a tenant or connection to the queue; it must not be waiting already."""
        if len(self._served) > 2 * len(self._waiting) + 64:
            waiting = {each for _, _, each in self._waiting}
            self._served = {
                each: served
                for each, served in self._served.items()
                if served > self._floor or each in waiting
            }
        self._served[key] = served = max(self._floor, self._served.get(key, self._start))
        self._arrivals += 1
        heappush(self._waiting, (served, self._arrivals, key))

    def first(self) -> str:
        """Return the waiting tenant or connection with the least work done, or IndexError."""
        while True:
            served, _, key = self._waiting[0]
            if served == self._served[key]:
                self._floor = served
                self._start = max(self._start, served)
                return key
            self._arrivals += 1
            heapreplace(self._waiting, (self._served[key], self._arrivals, key))

    def leave(self) -> None:
        """Remove the tenant or connection at the front of the queue, as chosen by `first`."""
        heappop(self._waiting)
        if not self._waiting:
            self._served.clear()
            self._floor = self._start

    def keep(self, wanted: Callable[[str], bool]) -> None:
        """Remove the waiting tenants or connections for which `wanted` is false."""
        self._waiting = [each for each in self._waiting if wanted(each[2])]
        heapify(self._waiting)

    def charge(self, key: str, cost: float) -> None:
        """Add `cost` to the work done for a tenant or connection, unless the queue is empty."""
        if self._waiting:
            self._served[key] = self._served.get(key, self._start) + cost
            self._start += cost / (len(self._waiting) + 1)

    def surcharge(self, key: str, cost: float, most: float) -> None:
        """Charge a tenant or connection for extra work, with a cap on the resulting delay.

        It is delayed by at most `most` of the work done for the others.
        """
        if self._waiting:
            debt = max(0.0, self._served.get(key, self._start) - self._floor)
            self.charge(key, max(0.0, min(cost, most / len(self._waiting) - debt)))


class _Tenant(Generic[T]):
    """The queued items of one user or host, and the fair shares of its connections."""

    def __init__(self) -> None:
        self.shares = _Shares()
        #: The queued items of each connection; a connection without items has no entry.
        self.items: dict[str, deque[T]] = {}


class FairQueue(Generic[T]):
    """A queue that is fair among clients, and first in, first out within a connection.

    The caller must `charge` the client after each `pop`.
    """

    def __init__(self) -> None:
        self._shares = _Shares()
        #: The tenants (users, or hosts if there is no user) that have queued items.
        self._tenants: dict[str, _Tenant[T]] = {}
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def push(self, client: Client, item: T) -> None:
        """Add an item behind the others of its connection."""
        tenant = self._tenants.get(client.tenant)
        if tenant is None:
            tenant = self._tenants[client.tenant] = _Tenant()
            self._shares.enter(client.tenant)
        items = tenant.items.get(client.connection)
        if items is None:
            items = tenant.items[client.connection] = deque()
            tenant.shares.enter(client.connection)
        items.append(item)
        self._length += 1

    def pop(self) -> tuple[Client, T]:
        """Take the next item of the least served client. Raises IndexError if there is none."""
        name = self._shares.first()
        tenant = self._tenants[name]
        connection = tenant.shares.first()
        items = tenant.items[connection]
        item = items.popleft()
        self._length -= 1
        if not items:
            del tenant.items[connection]
            tenant.shares.leave()
            if not tenant.items:
                del self._tenants[name]
                self._shares.leave()
        return Client(name, connection), item

    def charge(self, client: Client, cost: float) -> None:
        """Add `cost` to the work done for a client; all clients must use the same unit."""
        self._shares.charge(client.tenant, cost)
        tenant = self._tenants.get(client.tenant)
        if tenant is not None:
            tenant.shares.charge(client.connection, cost)

    def surcharge(self, client: Client, cost: float, most: float) -> None:
        """Charge a client for work that has cost more than expected.

        On each level it delays the client by no more than `most` of the others' service together.
        """
        self._shares.surcharge(client.tenant, cost, most)
        tenant = self._tenants.get(client.tenant)
        if tenant is not None:
            tenant.shares.surcharge(client.connection, cost, most)

    def remove(self, unwanted: Callable[[T], bool]) -> list[tuple[Client, T]]:
        """Take out and return the unwanted items."""
        removed: list[tuple[Client, T]] = []
        for name, tenant in self._tenants.items():
            kept: dict[str, deque[T]] = {}
            for connection, items in tenant.items.items():
                for item in items:
                    if unwanted(item):
                        removed.append((Client(name, connection), item))
                    else:
                        kept.setdefault(connection, deque()).append(item)
            tenant.items = kept
            tenant.shares.keep(kept.__contains__)
        self._tenants = {name: tenant for name, tenant in self._tenants.items() if tenant.items}
        self._shares.keep(self._tenants.__contains__)
        self._length -= len(removed)
        return removed
