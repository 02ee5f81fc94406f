"""Raft consensus as a pure state machine: no clock, no input or output, no hidden randomness.

Start reading at `raw_node` (the member), `ready` (the steps of its driver, and their order) and
`types`. The protocol itself is in `core` (terms, votes, roles), `follower`, `candidate` and
`leader`; `log`, `progress`, `quorum`, `confchange` and `read_only` each implement one
idea of the paper, independent of a member. `codec` turns messages into bytes and back.
`fast_election` spares an election the random timeout.

Each name is loaded when it is first used, so that a restore loads only `ConfState`.
"""

from typing import TYPE_CHECKING

from pykvd.common.lazy import loader

if TYPE_CHECKING:
    from pykvd.raft.codec import decode_message, encode_message
    from pykvd.raft.config import RaftConfig
    from pykvd.raft.errors import (
        ConfChangeError,
        ConfigError,
        InvariantError,
        MessageDecodeError,
        ProposalDropped,
        RaftError,
    )
    from pykvd.raft.membership import (
        ConfChange,
        ConfChangeKind,
        ConfChangeSingle,
        ConfChangeTransition,
        ConfState,
    )
    from pykvd.raft.message import Message, MessageKind
    from pykvd.raft.progress import ProgressState, ProgressStatus
    from pykvd.raft.raw_node import RawNode
    from pykvd.raft.ready import Ready, Status
    from pykvd.raft.types import (
        NONE,
        Entry,
        EntryKind,
        HardState,
        Link,
        Logger,
        ReadState,
        Role,
        Snapshot,
        SoftState,
    )

__all__ = [
    "NONE",
    "ConfChange",
    "ConfChangeError",
    "ConfChangeKind",
    "ConfChangeSingle",
    "ConfChangeTransition",
    "ConfState",
    "ConfigError",
    "Entry",
    "EntryKind",
    "HardState",
    "InvariantError",
    "Link",
    "Logger",
    "Message",
    "MessageDecodeError",
    "MessageKind",
    "ProgressState",
    "ProgressStatus",
    "ProposalDropped",
    "RaftConfig",
    "RaftError",
    "RawNode",
    "ReadState",
    "Ready",
    "Role",
    "Snapshot",
    "SoftState",
    "Status",
    "decode_message",
    "encode_message",
]

_HOMES = {
    "pykvd.raft.codec": "decode_message encode_message",
    "pykvd.raft.config": "RaftConfig",
    "pykvd.raft.errors": """
        ConfChangeError ConfigError InvariantError MessageDecodeError ProposalDropped RaftError
    """,
    "pykvd.raft.membership": """
        ConfChange ConfChangeKind ConfChangeSingle ConfChangeTransition ConfState
    """,
    "pykvd.raft.message": "Message MessageKind",
    "pykvd.raft.progress": "ProgressState ProgressStatus",
    "pykvd.raft.raw_node": "RawNode",
    "pykvd.raft.ready": "Ready Status",
    "pykvd.raft.types": """
        NONE Entry EntryKind HardState Link Logger ReadState Role Snapshot SoftState
    """,
}

if not TYPE_CHECKING:
    __getattr__ = loader(__name__, _HOMES)
