"""Asks pykvctl for completions, as the script for zsh does."""

import os
import shlex
from io import BytesIO
from unittest import mock

from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams


def offered(*words: str) -> dict[str, str]:
    """The candidates for the last word, with their summaries."""
    typed = {"COMP_WORDS": shlex.join(["pykvctl", *words]), "COMP_CWORD": str(len(words))}
    output, errors = BytesIO(), BytesIO()
    with mock.patch.dict(os.environ, typed):
        status = run([], Streams(BytesIO(), output, errors), {"_PYKVCTL_COMPLETE": "zsh_complete"})
    assert (status, errors.getvalue()) == (0, b"")
    lines = output.getvalue().decode().splitlines()
    return dict(zip(lines[1::3], lines[2::3], strict=True))
