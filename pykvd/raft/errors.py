"""The errors of the Raft core, by cause.

`ProposalDropped` and `ConfChangeError` are ordinary refusals: the node is unchanged and the caller
may try again. `MessageDecodeError` means that a peer sent invalid data. `InvariantError` means that
this member's state contradicts the protocol (lost disk contents, a bug): no caller may catch it and
continue.
"""

from __future__ import annotations


class RaftError(Exception):
    """Base of every error that the Raft core raises on purpose."""


class ConfigError(RaftError, ValueError):
    """Raised for a `RaftConfig` whose fields contradict each other or are out of range."""


class ProposalDropped(RaftError):  # noqa: N818 - the name that Raft implementations use
    """Raised when a proposal, read or transfer is refused without effect; `reason` says why."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"proposal dropped: {reason}")
        self.reason = reason


class ConfChangeError(RaftError, ValueError):
    """Raised for a membership change that the current configuration does not allow."""


class MessageDecodeError(RaftError, ValueError):
    """Raised for bytes that do not encode a message, a configuration or a membership change."""


class InvariantError(RaftError):
    """Raised when this member's state breaks a rule of the protocol; the member must stop."""
