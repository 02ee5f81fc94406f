"""`python -m benchmarks.counted FLAGS`: pykvd, counting the calls and bytecodes of its event loop.

SIGUSR1 begins the count. SIGUSR2 ends it and writes the calls, and the bytecodes by function, to
the file `bytecodes` beside the data directory.
"""

import json
import signal
import sys
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any

from pykvd import cli

_counts = Counter[str]()
_events = Counter[str]()


def _trace(frame: FrameType, event: str, _argument: object) -> Any:
    if event == "call":
        _events[event] += 1
    elif event == "opcode":
        _counts[f"{frame.f_globals['__name__']}:{frame.f_code.co_name}"] += 1
    frame.f_trace_opcodes, frame.f_trace_lines = True, False
    return _trace


def main() -> int:
    """Run the server; returns its exit status."""
    (data,) = (each.partition("=")[2] for each in sys.argv if each.startswith("--data-dir="))

    def write(*_: object) -> None:
        sys.settrace(None)
        new = Path(data).with_name("bytecodes.new")
        new.write_text(json.dumps([_events.pop("call"), _counts]))
        new.replace(new.with_suffix(""))
        _counts.clear()

    signal.signal(signal.SIGUSR1, lambda *_: sys.settrace(_trace))
    signal.signal(signal.SIGUSR2, write)
    return cli.main()


if __name__ == "__main__":
    sys.exit(main())
