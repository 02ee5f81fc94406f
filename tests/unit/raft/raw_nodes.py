"""Creating a `RawNode` from a given state."""

from __future__ import annotations

import random

from pykvd.raft import ConfState, Entry, HardState, RaftConfig, RawNode


def make(
    *entries: Entry,
    hard_state: HardState | None = None,
    voters: tuple[int, ...] = (1,),
    snapshot_id: tuple[int, int] = (0, 0),
    applied: int = 0,
) -> RawNode:
    return RawNode(
        RaftConfig(id=1),
        hard_state=hard_state or HardState(),
        conf_state=ConfState(voters=voters),
        snapshot_id=snapshot_id,
        entries=entries,
        applied=applied,
        rng=random.Random(1),
    )
