"""Commands that run on a terminal."""

import io

import pytest

from tests.harness import wait_until
from tests.integration.pykvctl.tmux import installed

ERASE = b"\r\x1b[K"


class Terminal(io.BytesIO):
    def isatty(self):
        return True

    def screen(self):
        """What is left to see."""
        return b"\n".join(line.rpartition(ERASE)[2] for line in self.getvalue().split(b"\n"))

    def wait_for_refresh(self):
        seen = self.getvalue().count(ERASE)
        wait_until(lambda: self.getvalue().count(ERASE) > seen + 1, "the line")


in_tmux = pytest.mark.skipif(not installed(), reason="tmux is not installed")
