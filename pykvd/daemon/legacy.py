"""Names the processes on a control socket, as a peer of 0.5 does not report them. Linux only."""

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

#: The constants of a netlink request (see sock_diag(7)) for all connected unix sockets, with their
#: files and peers.
_NETLINK_SOCK_DIAG = 4
_BY_FAMILY = 20
_DUMP = 0x301
_ESTABLISHED = 1
_VFS = 1
_PEER = 2
_REQUEST = struct.pack(
    "=IHH8xB3xI4xI8x",
    *(40, _BY_FAMILY, _DUMP, socket.AF_UNIX, 1 << _ESTABLISHED, 1 << _VFS | 1 << _PEER),
)


def caller_of(connection: socket.socket) -> str:
    """Describe the process that has made a unix connection; empty if it is unknown."""
    with suppress(OSError, AttributeError):
        return _describe(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED))
    return ""


def callers_at(path: str) -> Iterator[str]:
    """Describe each process connected to a unix socket, as far as this one may see them."""
    with suppress(OSError, AttributeError):
        links = {f"socket:[{each}]" for each in _peers(os.stat(path).st_ino & 0xFFFFFFFF)}
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                if any(each.resolve().name in links for each in Path(f"/proc/{pid}/fd").iterdir()):
                    yield _describe(int(pid))


def _describe(pid: int) -> str:
    return f"process {pid} ({Path(f'/proc/{pid}/comm').read_text(errors='replace').strip()})"


def _peers(inode: int) -> Iterator[int]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.settimeout(1)
        kernel.send(_REQUEST)
        while True:
            for kind, message in _parts(kernel.recv(1 << 16), "=IH10x"):
                if kind != _BY_FAMILY:
                    return
                facts = dict(_parts(message[16:], "=HH"))
                if facts.get(_VFS, b"")[:4] == struct.pack("=I", inode) and _PEER in facts:
                    yield struct.unpack("=I", facts[_PEER])[0]


def _parts(data: bytes, head: str) -> Iterator[tuple[int, bytes]]:
    """Yield the kind and content of each netlink message or attribute in `data`."""
    while data:
        size, kind = struct.unpack_from(head, data)
        yield kind, data[struct.calcsize(head) : size]
        data = data[size + -size % 4 :]
