"""Servers and certificates from Linux for tests that run on Windows: under Wine, or beside WSL.

It listens on the loopback address, and runs nothing but pykvd. `windows/plugin.py` calls it.
"""

import os
import re
from datetime import timedelta
from pathlib import Path
from xmlrpc.server import SimpleXMLRPCServer

from tests.harness import Forked, free_port
from tests.harness.certificates import CertificateAuthority
from tests.platforms.windows import PORT

_started: dict[int, Forked] = {}
_authorities: list[CertificateAuthority] = []


def _here(word: str) -> str:
    """Translate a path of Windows in a word, for Wine or for WSL."""

    def translate(path: re.Match[str]) -> str:
        drive, wine = path[1].lower(), os.environ.get("WINEPREFIX")
        root = os.path.realpath(f"{wine}/dosdevices/{drive}:") if wine else f"/mnt/{drive}"
        return root.rstrip("/") + path[2].replace("\\", "/")

    return re.sub(r"\b([A-Za-z]):(\\.*)", translate, word)


def start(flags: list[str], log_path: str) -> int:
    with open(_here(log_path), "ab") as log:
        process = Forked("pykvd", [*map(_here, flags)], stdout=log.fileno(), stderr=log.fileno())
    _started[process.pid] = process
    return process.pid


def poll(pid: int) -> int | None:
    return _started[pid].poll()


def send_signal(pid: int, number: int) -> None:
    _started[pid].send_signal(number)


def new_authority(directory: str, name: str, signed_by: int | None) -> int:
    parent = None if signed_by is None else _authorities[signed_by]
    _authorities.append(CertificateAuthority(Path(_here(directory)), name, parent))
    return len(_authorities) - 1


def issue(authority: int, name: str, ends_s: float) -> None:
    _authorities[authority].issue(name, ends=timedelta(seconds=ends_s))


if __name__ == "__main__":
    with SimpleXMLRPCServer(("127.0.0.1", PORT), logRequests=False, allow_none=True) as server:
        for function in (start, poll, send_signal, free_port, new_authority, issue):
            server.register_function(function)
        server.serve_forever()
