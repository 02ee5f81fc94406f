"""The interface through which the `Applier` notifies and consults the member that runs it."""

from typing import Protocol


class ApplyHooks(Protocol):
    """What the `Applier` calls while it applies commands; no hook may change replicated state.

    A running member implements the hooks in `pykvd.cluster.node.apply_events`.
    """

    def compacted(self) -> None:
        """Handle a compaction, whose superseded records are still in the store's file."""

    def before_alarm(self) -> None:
        """Handle an alarm that is about to be raised."""

    def after_alarm(self) -> None:
        """Handle a lifted alarm, or the replacement of all alarms by those of a snapshot."""

    def lease_comparison_requested(self, comparison_id: int, /) -> None:
        """Handle the LEVEL command at which all members record their leases, to compare them."""

    def may_show(self) -> bool:
        """Return whether a finished large write may become visible; on False the write pauses."""

    def may_keep_response(self, size: int, /) -> bool:
        """Return whether to keep a write's response of `size` bytes. Members may differ in this."""


class NoHooks:
    """The hooks of an `Applier` outside a running member: ignores events and permits everything."""

    def compacted(self) -> None:
        """Ignore a compaction."""

    def before_alarm(self) -> None:
        """Ignore a new alarm."""

    def after_alarm(self) -> None:
        """Ignore the end of an alarm."""

    def lease_comparison_requested(self, _comparison_id: int, /) -> None:
        """Ignore a request to compare leases between members."""

    def may_show(self) -> bool:
        """Let a large write become visible at once."""
        return True

    def may_keep_response(self, _size: int, /) -> bool:
        """Keep a write's response, whatever its size."""
        return True
