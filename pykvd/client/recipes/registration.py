"""A key that exists while its program lives: it is put again whenever it or its lease is gone."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.steps import Await
from pykvd.client.inputs.requests import put_request, range_request
from pykvd.client.recipes.session import L, is_kept
from pykvd.client.runtime.log import logger
from pykvd.client.services import calls
from pykvd.client.services.renewal_attempts import RENEWALS

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.session import Session


class Registrar(Generic[L]):
    """Keeps one key registered by putting it again whenever it is gone.

    The key is polled instead of watched, because polling also notices a restore.
    """

    def __init__(self, key: bytes, value: bytes, session: Session[L]) -> None:
        self.key = key
        self.value = value
        self.closed = False
        self._session = session
        self._engine = session.engine
        self._closing = self._engine.watches.signal()
        #: The lease under which the key was put last; 0 while the key is known to be gone.
        self._under = 0

    @property
    def registered(self) -> bool:
        """Whether the key is there, as far as the client knows."""
        lease = self._session.lease
        return lease is not None and lease.alive and lease.id == self._under

    @property
    def acquired(self) -> bool:
        """Whether the registration is still open."""
        return not self.closed

    def start(self, deadline: float) -> Plan[None]:
        """Put the key for the first time; raises EtcdError, and then leaves nothing behind."""
        try:
            yield from self._put((yield from self._session.begin(deadline)), deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self._session.give_up(failure, deadline)
            raise

    def update(self, value: bytes, deadline: float) -> Plan[None]:
        """Change the value; without a lease it is written once a new lease is granted."""
        self.value = value
        lease = self._session.lease
        if lease is not None and is_kept(lease):
            with contextlib.suppress(errors.LeaseNotFound):
                yield from self._put(lease, deadline)

    def keep(self) -> Plan[None]:
        """Check the key as often as its lease is renewed, until the registration is closed."""
        failures = 0
        while True:
            lease = self._session.lease
            signal = self._closing
            seconds = retry.pause(failures or 1, 1)
            if lease is not None and is_kept(lease) and not failures:
                signal = lease.lost
                seconds = lease.ttl / RENEWALS
            with contextlib.suppress(TimeoutError):
                yield Await(signal, self._engine.clock() + seconds)
            if self.closed:
                return
            try:
                yield from self._check()
                failures = 0
            except errors.ClientClosed:
                return
            except errors.EtcdError as error:
                failures += 1
                if failures == 1:
                    logger().warning("cannot keep %r registered: %s", self.key, error)

    def _check(self) -> Plan[None]:
        lease = yield from self._session.begin(None)
        # If the registration was closed while the lease was being granted, revoke the lease again.
        if self.closed:
            yield from self._session.give_up(None, None)
            return
        found = yield from calls.get(self._engine, range_request(self.key), None)
        if found is not None and lease.id == self._under:
            # Leave a key under another lease alone: two programs with one key would overwrite each
            # other for ever. Do replace a key without a lease, which would outlive this program.
            is_theirs = found.lease not in (0, lease.id)
            if is_theirs or (found.lease, found.value) == (lease.id, self.value):
                return
        else:
            self._under = 0
        yield from self._put(lease, None)
        logger().info("registered %r again", self.key)

    def _put(self, lease: L, deadline: float | None) -> Plan[None]:
        request = put_request(self.key, self.value, lease=lease.id)
        try:
            yield from calls.put(self._engine, request, self._engine.timeout_until(deadline))
        except errors.LeaseNotFound:
            lease.let_go()
            raise
        self._under = lease.id

    def stop(self) -> None:
        """Stop checking and renewing the key, which then stays until its lease ends."""
        self.closed = True
        self._closing.set()
        if lease := self._session.lease:
            lease.let_go()

    def abandon(self) -> Plan[None]:
        """Stop, and delete the key: at once if servers respond, else in the background."""
        self.stop()
        yield from self._session.give_up(None, None)
