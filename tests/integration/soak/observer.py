"""What a server process holds: memory, objects, threads, descriptors, files."""

from __future__ import annotations

import os
import re
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from tests.harness import Server

#: What a server needs to be observed, and to take logins quickly.
FLAGS = ("--enable-pprof", "--bcrypt-cost=4")
_BLOCKS = re.compile(r"(\d+) blocks")
_MEMORY = re.compile(r"VmRSS:\s+(\d+) kB")


class Observation(NamedTuple):
    """One moment of a server, after a collection of garbage."""

    blocks: int
    """Pieces of memory that Python has given to objects."""
    memory: int
    """Resident bytes."""
    threads: int
    descriptors: int
    files: int
    """Bytes of the data directory on disk."""


class Observer:
    """Looks at a server that was started with `FLAGS`."""

    def __init__(self, server: Server) -> None:
        self._server = server
        # Otherwise the member imports its metrics by itself, some seconds after its start.
        urllib.request.urlopen(f"{server.url}/metrics/history").close()

    def look(self) -> Observation:
        """What the server holds now."""
        with urllib.request.urlopen(f"{self._server.url}/debug/pprof/heap?gc=1") as reply:
            blocks = _BLOCKS.match(reply.read().decode())
        process = Path(f"/proc/{self._server.pid}")
        memory = _MEMORY.search((process / "status").read_text())
        assert blocks
        assert memory
        return Observation(
            blocks=int(blocks[1]),
            memory=int(memory[1]) << 10,
            threads=len(os.listdir(process / "task")),
            descriptors=len(os.listdir(process / "fd")),
            files=sum(
                path.stat().st_blocks * 512
                for path in self._server.data.rglob("*")
                if path.is_file()
            ),
        )
