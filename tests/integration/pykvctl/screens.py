"""Commands that run on a terminal."""

import io

import pytest

from tests.harness import wait_until
from tests.integration.pykvctl.tmux import installed

ERASE = b"\r\x1b[2K"
ERASE_ROW_ABOVE = b"\n\r\x1b[1A\x1b[2K"
HIDE_CURSOR = b"\x1b[?25l"
SHOW_CURSOR = b"\x1b[?25h"


class Terminal(io.BytesIO):
    def isatty(self):
        return True

    def screen(self):
        """What is left to see."""
        written = self.getvalue().replace(HIDE_CURSOR, b"").replace(SHOW_CURSOR, b"")
        lines = written.replace(ERASE_ROW_ABOVE, ERASE).split(b"\n")
        return b"\n".join(line.rpartition(ERASE)[2] for line in lines)

    def wait_for_refresh(self):
        seen = self.getvalue().count(ERASE)
        wait_until(lambda: self.getvalue().count(ERASE) > seen + 1, "the line")


in_tmux = pytest.mark.skipif(not installed(), reason="tmux is not installed")
