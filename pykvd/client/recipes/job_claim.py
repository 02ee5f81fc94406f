"""The claims of `work`, where the write that finishes one item also claims the next.

An item that was claimed *ahead* in that way has used an attempt, although no handler has seen it.
So a worker gives such an item back if it stops, or if that write got no response.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from pykvd.client import errors, txn
from pykvd.client.core import methods
from pykvd.client.core.identity import Extension
from pykvd.client.recipes.claim import Claim
from pykvd.client.recipes.items import Items
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import pair_of
from pykvd.client.services import leases
from pykvd.client.services.cancellation import finished, was_refused
from pykvd.client.txn import Draft, delete, get, version
from pykvd.client.values import PutResult
from pykvd.pb.rpc_pb2 import TxnRequest
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.locks.tenures import Tenure
    from pykvd.client.recipes.rewrites import ClaimedItem
    from pykvd.client.values import TxnResult
    from pykvd.pb.rpc_pb2 import TxnResponse

STOP_PAUSE: Final = 1.0
"""Seconds between two looks at `stop` while a worker waits for an item."""


class JobClaim(Claim[L]):
    """A worker's claim on one job."""

    #: The result of the pick that has claimed an item ahead, until `begin` accepts that item.
    _ahead: TxnResult | None = None
    #: Whether a pick that has failed may have claimed an item.
    _is_in_doubt = False

    @property
    def is_ahead(self) -> bool:
        """Whether an item is claimed already, which `begin` will deliver."""
        return self._ahead is not None

    def refuse_puts_of(self, handler: Tenure) -> None:
        """Name the call that works on the item, and so must not put it."""
        assert self._item is not None
        self._item.refuse_puts_of(handler)

    def hand_over(self, successor: JobClaim[L]) -> Plan[None]:
        """Delete the item; if servers allow it, claim the next for `successor` in that write."""
        is_tried = False

        def finish(item: ClaimedItem) -> Plan[None]:
            nonlocal is_tried
            if not is_tried:
                is_tried = True
                removal = self._counts.removal(has_counted=self._counts_ahead)
                finishing = self._guarded(item).then(*removal, delete(self._claim_key))
                if (yield from successor.claim_ahead(finishing.request)):
                    self.session.emptied()
                    return
            yield from self._finish(item)
            # A write that got no response cannot be applied any more, as its guard is now false.
            yield from successor.withdraw()

        self.acquired = False
        return self._let_go(finish)

    def claim_ahead(self, finishing: TxnRequest) -> Plan[bool]:
        """Apply another claim's guarded deletions, and claim an item if one is free.

        Returns False if the deletions were not applied. Raises Unavailable.
        """
        items = self._new_search()
        if not items.member_decides:
            return False
        write = self._writing(self._pick_after(items, finishing))
        outcome = yield from finished(self._engine, write, lambda _: self.withdraw())
        if isinstance(outcome, errors.Unavailable):
            raise outcome
        # A refusal of the claim, as by a quota, must not keep the finished item in the queue.
        return outcome is True

    def withdraw(self) -> Plan[None]:
        """Give back an item that no handler has seen.

        While a write is under way this does nothing: `claim_ahead` calls it again afterwards.
        """
        if not self.is_writing:
            self.outlasts = lambda: False
            yield from self._writing(self._withdraw())

    def _withdraw(self) -> Plan[None]:
        ahead, self._ahead = self._ahead, None
        try:
            if self._is_in_doubt:
                self._is_in_doubt = False
                ahead = yield from self._read_pick()
            if ahead:
                with contextlib.suppress(RuntimeError):  # the item's writes have set it aside
                    self._item = yield from self._accept(self._new_search(), ahead, None)
            yield from self.give_back()
        except errors.EtcdError as error:
            yield from self.session.give_up(error, None)

    def _new_search(self) -> Items:
        return Items(self._queue, is_claiming=True, longest_step=STOP_PAUSE)

    def _search(self, items: Items, deadline: float | None, *, blocking: bool) -> Plan[TxnResult]:
        ahead, self._ahead = self._ahead, None
        return ahead or (yield from super()._search(items, deadline, blocking=blocking))

    def _pick_after(self, items: Items, finishing: TxnRequest) -> Plan[bool | errors.EtcdError]:
        """Return whether the deletions were applied, or the error, which needs no undoing yet."""
        self._lease_id = leases.new_id()
        template = self._template(items)
        deletions = len(finishing.success)
        is_applied = False

        def send(
            engine: Engine, pick: TxnRequest, fields: WriteRequest, _: float | None
        ) -> Plan[TxnResponse]:
            nonlocal is_applied
            request = TxnRequest()
            request.CopyFrom(pick)
            request.MergeFrom(finishing)
            response = yield from engine.call(methods.TXN, request, extension=Extension(fields))
            is_applied = response.succeeded
            del response.responses[-deletions:]
            return response

        fields = WriteRequest(pick=self._queue.order, spare_room=True, deletions=deletions)
        picking = self.session.begin_with(self._lease_id, template, fields, None, send)
        try:
            if response := (yield from picking):
                self._ahead = items.picked(template, response)
        except ValueError:  # the request is too large
            pass
        except errors.EtcdError as error:
            # Keep the lease: a revocation would free the item, but leave its attempt used.
            self.session.emptied()
            self._is_in_doubt = is_applied or not was_refused(error)
            return error
        return is_applied

    def _read_pick(self) -> Plan[TxnResult | None]:
        """Rebuild the result of a pick that got no response; None if it has claimed nothing."""
        queue = self._queue
        lease = yield from leases.time_to_live(self._engine, self._lease_id, None, keys=True)
        if not lease.keys:
            return None
        name = lease.keys[0].removeprefix(queue.claims)
        prefixes = queue.prefix, queue.claims, queue.attempts, queue.returns
        reads = Draft().when(*(version(each + name) > 0 for each in prefixes[:3]))
        reads.then(*(get(each + name) for each in prefixes))
        if not (found := (yield from txn.commit(self._engine, reads.request, None))):
            return None
        # The pick returns the count of attempts as it was before.
        count = pair_of(found.responses[2])
        assert count is not None
        before = count._replace(version=count.version - 1) if count.version > 1 else None
        found.responses[2] = PutResult(found.revision, before)
        return found
