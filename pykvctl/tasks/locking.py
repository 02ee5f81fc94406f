"""Holds a lock or the leadership of an election, using the implementations in `pykvd.client`.

A lock works like an election in which the leader's value is a description of this process. Calls
have no deadline, so they wait until a server is reachable.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from pykvctl.connection.client import Client
from pykvctl.errors import CommandError, RequestError
from pykvctl.terminal.interrupts import SIGNAL_POLL_S, interruptible, uninterrupted
from pykvd.client.core.steps import Plan
from pykvd.client.errors import PermissionDenied, SessionExpired
from pykvd.client.locks.election import Candidacy, Observation
from pykvd.client.locks.line import LineReports
from pykvd.client.recipes.session import Session
from pykvd.client.recipes.waiting import first_created, until_deleted
from pykvd.client.services.leases import Keeper
from pykvd.client.sync.lease import Lease
from pykvd.client.sync.renewing import Renewer
from pykvd.common.etcd.methods import LEASE_GRANT, RANGE, TXN
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

#: Seconds to try revoking the lock's lease; after that the lease is left to expire.
RELEASE_TIMEOUT_S = 5.0


@dataclass(frozen=True)
class Held:
    """A lock or leadership that this process holds: its key, its pair, and the fencing revision.

    `lost` is set when the key is deleted, or its lease was not renewed in time.
    """

    key: bytes
    found: rpc.RangeResponse
    revision: int
    lost: threading.Event

    def wait_lost(self) -> None:
        """Block until the lock or the leadership is lost."""
        while not self.lost.wait(SIGNAL_POLL_S):
            pass


def lease_maker(client: Client) -> Callable[[int, int, float], Lease]:
    """Return what makes the leases of a recipe's `Session`, which this client then renews."""
    renewer = Renewer(client.runner, Keeper(client.engine))
    return partial(Lease, client.runner, client.engine, renewer)


def hold(
    client: Client,
    name: bytes,
    ttl: int,
    value: bytes,
    use: Callable[[Held], None],
    *,
    lost: str,
    tell: Callable[[str], None],
) -> None:
    """Acquire the lock or leadership `name`, call `use`, and release it again.

    `tell` gets a line about a long wait.

    A signal while `use` runs ends it and is not an error. Raises CommandError with `lost` if the
    lease ends before `use` begins, or is found to be gone afterwards; and RequestError.
    """
    engine = client.engine
    make = lease_maker(client)
    session = Session(engine, ttl, None, make)
    held = None
    # A signal may come twice, from the terminal and from a wrapper that passes it on. So the
    # release of the lock ignores signals, and has a timeout instead.
    with uninterrupted():
        try:
            with interruptible():
                asked = engine.clock()
                granted = client.unary(LEASE_GRANT, rpc.LeaseGrantRequest(TTL=ttl), None)
                session.adopt(make(granted.ID, granted.TTL, asked))
                held = _win(client, name, session, value, lost, tell)
                use(held)
        except KeyboardInterrupt:
            if held is None:
                _release_quietly(client, session)
                raise CommandError("context canceled") from None
        except BaseException:
            _release_quietly(client, session)
            raise
        if not _release(client, session):
            raise CommandError(lost)


def _release(client: Client, session: Session[Lease]) -> bool:
    """Revoke the lease, and with it the key; False if it was gone."""
    return client.run(session.end(client.engine.deadline(RELEASE_TIMEOUT_S)))


def _release_quietly(client: Client, session: Session[Lease]) -> None:
    with suppress(RequestError):
        client.run(session.end(client.engine.deadline(1.0)))


def _win(
    client: Client,
    name: bytes,
    session: Session[Lease],
    value: bytes,
    lost: str,
    tell: Callable[[str], None],
) -> Held:
    candidacy = Candidacy(name, session)
    candidacy.line.reports = LineReports(long_wait=tell, stranger=tell)

    def campaign() -> Plan[bool]:
        try:
            return (yield from candidacy.campaign(value, None))
        except SessionExpired:
            raise CommandError(lost) from None

    client.run_logged(campaign(), TXN.path)
    lease = session.lease
    key = candidacy.key
    created = candidacy.revision
    found = client.unary(RANGE, rpc.RangeRequest(key=key), None)
    if lease is None or [kv.create_revision for kv in found.kvs] != [created]:
        raise CommandError(lost)

    def notice_deletion() -> Plan[None]:
        # Without permission to watch the key, its deletion would go unnoticed, so the lock counts
        # as lost.
        with suppress(PermissionDenied):
            yield from until_deleted(client.engine, key, found.header.revision + 1, None)
        lease.lost.set()

    # The task needs no stop function, because closing the client ends its watch.
    client.runner.spawn(notice_deletion(), stop=lambda: None)
    # As in etcdctl, the fencing revision is that at which the key became the first in line.
    return Held(
        key, found, found.header.revision if candidacy.line.has_waited else created, lease.lost
    )


def leaders(
    client: Client, name: bytes, tell: Callable[[str], None]
) -> Iterator[rpc.RangeResponse]:
    """Each announcement of an election's leaders, in the form that etcdctl prints."""
    observation = Observation(client.engine, name)
    observation.warn = tell
    leader = b""
    found = rpc.RangeResponse()
    while (pair := client.run(observation.next())) is not None:
        if pair.key == leader:
            found.header.revision = pair.mod_revision
        else:
            leader = pair.key
            found = client.unary(RANGE, first_created(name + b"/"), None)
        announced = kvpb.KeyValue(
            key=pair.key,
            value=pair.value,
            create_revision=pair.create_revision,
            mod_revision=pair.mod_revision,
            version=pair.version,
            lease=pair.lease,
        )
        yield rpc.RangeResponse(header=found.header, kvs=[announced], count=found.count)
