"""The budget of file descriptors: it keeps connections from using up those for files.

The system always gives out the lowest free number. So if no connection may keep a high one, those
stay free for files, whatever the listeners and the rest of the program have open.
"""

import errno
import os
from contextlib import ExitStack
from typing import TYPE_CHECKING

from pykvd.common.platforms import open_descriptor

if TYPE_CHECKING:
    from asyncio import BaseTransport

#: File descriptors that connections may not use, so that some remain for the log, the store, the
#: backup archive and snapshots from peers.
FOR_FILES = 64
#: Further descriptors that are reserved for the connections of peers.
FOR_PEERS = 32
#: Each listener may keep this many connections even when file descriptors are short, so that health
#: probes get through.
FEW = 8
#: Most snapshot downloads at a time. Each takes a descriptor and one of LMDB's readers.
DOWNLOADS_MAX = 128
#: A member does not start if its descriptor limit is this low, as in etcd.
TOO_FEW = 150
CLIENTS_MAX = 20_000
PEERS_MAX = 1024


def _limit() -> int:
    limit = os.sysconf("SC_OPEN_MAX")
    return limit if limit > 0 else 1 << 31


def downloads() -> int:
    """Return how many snapshot downloads may run at once; each has a descriptor reserved."""
    return max(1, min(DOWNLOADS_MAX, (_limit() - 2 * FOR_FILES) // 8))


def _for_connections(*, is_peer: bool) -> int:
    return _limit() - FOR_FILES - downloads() - (0 if is_peer else FOR_PEERS)


def connections(*, is_peer: bool = False) -> int:
    """Return a listener's connection limit, which is lower for peers. Raises OSError."""
    if _limit() <= TOO_FEW:
        raise OSError(
            "file descriptor limit of the process is too low; please set higher: "
            f"it is {_limit()}, and must be above {TOO_FEW} (`ulimit -n`, systemd's LimitNOFILE)"
        )
    return min(PEERS_MAX, _for_connections(is_peer=True) // 8) if is_peer else client_budget()


def client_budget() -> int:
    """Return how many file descriptors a process can have open before it may refuse clients."""
    return max(FEW, min(CLIENTS_MAX, _for_connections(is_peer=False)))


def may_keep(transport: "BaseTransport", others: int, *, is_peer: bool = False) -> bool:
    """Whether a listener that has `others` connections may keep a new one."""
    sock = transport.get_extra_info("socket")
    return others < FEW or sock is None or sock.fileno() < _for_connections(is_peer=is_peer)


def can_open(count: int) -> bool:
    """Whether the process can open `count` more files now."""
    with ExitStack() as opened:
        try:
            for _ in range(count):
                opened.callback(os.close, open_descriptor(os.devnull, os.O_RDONLY))
        except OSError as error:
            return error.errno not in (errno.EMFILE, errno.ENFILE)
    return True
