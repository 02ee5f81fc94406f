"""Waiting for conditions instead of sleeping."""

import time
from collections.abc import Callable


def wait_until(
    condition: Callable[[], bool], what: str, timeout: float = 60.0, pause: float = 0.005
) -> None:
    """Return when `condition()` is true; `AssertionError` naming `what` after `timeout` seconds."""
    begun = time.monotonic()
    while not condition():
        waited = time.monotonic() - begun
        if waited > timeout:
            raise AssertionError(f"waited {timeout} s for {what}")
        # Ask less often as time passes: asking takes processor time from what is waited for.
        time.sleep(max(pause, min(waited / 4, 0.1)))
