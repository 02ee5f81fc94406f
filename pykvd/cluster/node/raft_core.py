"""Makes the Raft core of a node from its log on disk, and writes the core's log lines."""

import logging
import re
from collections.abc import Callable
from random import Random

from pykvd.cluster.node.config import NodeConfig
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.raft import ConfState, Entry, EntryKind, RaftConfig, RawNode
from pykvd.store.datadir.storage import Storage

_CONVERSION = re.compile("%[a-z]")


def make_raft(
    config: NodeConfig, storage: Storage, rng: Random, name: Callable[[int], str]
) -> RawNode:
    """Make the Raft core from the recovered log; it draws its election timeouts from `rng`.

    `name` gives the name of a member in log lines.
    """
    entries = [
        Entry(entry.term, entry.index, EntryKind(entry.kind), entry.data)
        for entry in storage.replay.entries
    ]
    ticks = max(2, round(config.election_timeout / config.heartbeat_interval))
    snapshot = storage.replay.snapshot
    return RawNode(
        RaftConfig(
            id=storage.identity.member_id,
            election_ticks=ticks,
            forward_ticks=round(config.request_timeout / config.heartbeat_interval),
            pre_vote=config.pre_vote,
            fast_elections=config.pre_vote,
        ),
        hard_state=storage.hard_state,
        conf_state=storage.conf_state,
        snapshot_id=(snapshot.index, snapshot.term),
        entries=entries,
        applied=storage.applied[0],
        rng=rng,
        logger=_RaftLog(name),
    )


class _RaftLog:
    """Writes the Raft core's log lines to the logger `pykvd.raft`, with names for member ids.

    Repeated lines, as from elections without a winner, are written ever more rarely.
    """

    _log = get_logger("raft")

    def __init__(self, name: Callable[[int], str]) -> None:
        self._name = name
        self._repeats = Repeats()

    def debug(self, msg: str, /, *args: object) -> None:
        """Log a frequent step of the Raft protocol at debug level."""
        if self._log.enabled(logging.DEBUG):
            self._log.debug(self._text(msg, args))

    def info(self, msg: str, /, *args: object) -> None:
        """Log a change of role, term, leader or membership."""
        text = self._text(msg, args)
        if self._repeats.wants(text):
            self._log.info(text)

    def warning(self, msg: str, /, *args: object) -> None:
        """Log a warning of the Raft core, such as a refused request or a lost peer."""
        text = self._text(msg, args)
        if self._repeats.wants(text):
            self._log.warn(text)

    def _text(self, msg: str, args: tuple[object, ...]) -> str:
        """Format a Raft log message, replacing each `%x` member id with the member's name."""
        values = iter(args)

        def filled(match: re.Match[str]) -> str:
            value = next(values)
            if match[0] == "%x" and isinstance(value, int):
                return self._name(value)
            if isinstance(value, ConfState):
                return value.described(self._name)
            return match[0] % (value,)

        return _CONVERSION.sub(filled, msg)
