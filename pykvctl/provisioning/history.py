"""The states that a cluster's folder has had, in the file `history`. Errors are CommandError.

After the head, each line has a state's ID, a digest of the hosts' files, and the hosts. The ID
covers the lines before it. Each host has a copy, and accepts a folder that has its last state.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pykvctl.errors import CommandError

_HEAD = "pykvd folder history 1"


class DamagedError(CommandError):
    """A file `history` cannot be parsed. The caller adds the remedy, which names the folder."""


class FolderState(NamedTuple):
    """One state of a cluster's folder, which is one line of the file `history`."""

    id: str
    digest: str
    hosts: str
    """The cluster's hosts in this state, separated by commas."""


def parse(data: bytes, source: object) -> list[FolderState]:
    """Parse a cluster folder's `history` file into its recorded states, oldest first.

    Folders and hosts of 0.5.0 have none. `source` names the file in errors.
    """
    head, *lines = data.decode(errors="replace").splitlines() or [_HEAD]
    if head != _HEAD and head.startswith(_HEAD[:-1]):
        raise CommandError(f"{source} has format {head.split()[-1]}: it needs a newer pykvctl")
    if head != _HEAD or any(len(line.split()) != len(FolderState._fields) for line in lines):
        raise DamagedError(f"{source} is damaged")
    return [FolderState(*line.split()) for line in lines]


def encode(states: Iterable[FolderState]) -> bytes:
    """Return the content of the file `history` for these states."""
    return "\n".join([_HEAD, *map(" ".join, states), ""]).encode()


def extended(states: list[FolderState], content: bytes, hosts: Sequence[str]) -> list[FolderState]:
    """Append a state for `content`, unless it is already the newest."""
    if states and states[-1].digest == _digest(content):
        return states
    return [
        *states,
        FolderState(_digest(encode(states) + content), _digest(content), ",".join(hosts)),
    ]


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
