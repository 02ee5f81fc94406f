"""Runs pykvctl on a pseudo-terminal."""

import os
import pty
from collections.abc import Mapping

from tests.harness import Forked


def on_pty(
    words: list[str], environ: Mapping[str, str], status: int | None = 0, typed: bytes = b""
) -> bytes:
    """What a command writes to a terminal; it must end with the status, if one is given."""
    master, slave = pty.openpty()
    process = Forked(
        "pykvctl",
        words,
        stdin=slave,
        stdout=slave,
        stderr=slave,
        env={"PATH": os.environ["PATH"], "TERM": "xterm", "COLUMNS": "100", **environ},
    )
    os.write(master, typed)
    os.close(slave)
    written = b""
    try:
        while piece := os.read(master, 65536):
            written += piece
    except OSError:
        pass  # Linux says so when the other end is closed.
    finally:
        os.close(master)
    assert status in {process.wait(), None}, written
    return written
