"""Passes the events and questions of the `Applier` on to the parts of the node that handle them."""

from dataclasses import dataclass
from typing import Protocol

from pykvd.cluster.node.lease_comparison import LeaseComparison
from pykvd.cluster.node.read.large_writes import LargeWrites
from pykvd.cluster.node.write.batches import Batches
from pykvd.store.datadir.sweeper import Sweeper


class AlarmListener(Protocol):
    """Is told when the cluster's alarms change; `space.admission.Space` implements it."""

    def before_alarm(self) -> None:
        """Handle an alarm that is about to be raised."""

    def after_alarm(self) -> None:
        """Handle a lifted alarm, or the replacement of all alarms by those of a snapshot."""


@dataclass(kw_only=True)
class ApplyEvents:
    """The `ApplyHooks` of a running member: each method calls the part that is responsible."""

    sweeper: Sweeper
    lease_comparison: LeaseComparison
    large_writes: LargeWrites
    batches: Batches
    #: The `Space` that enforces the backend quota, and must learn of alarms. It is built after the
    #: node, so `server.wiring` adds it later.
    space: AlarmListener | None = None

    def compacted(self) -> None:
        """Start removing the records that a compaction has superseded."""
        self.sweeper.start()

    def before_alarm(self) -> None:
        """Tell the enforcer of the backend quota that an alarm is about to be raised."""
        if self.space is not None:
            self.space.before_alarm()

    def after_alarm(self) -> None:
        """Tell the enforcer of the backend quota that an alarm was lifted or replaced."""
        if self.space is not None:
            self.space.after_alarm()

    def lease_comparison_requested(self, comparison_id: int) -> None:
        """Record this member's leases as of the entry being applied, for the leader to fetch."""
        self.lease_comparison.note(comparison_id)

    def may_show(self) -> bool:
        """Return whether clients may see a large write yet; a follower waits for the leader."""
        return self.large_writes.may_show()

    def may_keep_response(self, size: int) -> bool:
        """Return whether a client waits here for a response, and `size` bytes can be sent."""
        return self.batches.may_keep_response(size)
