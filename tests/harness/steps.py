"""Counts the steps of a piece of work, so that tests can tell how it grows without a clock."""

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any


class Steps:
    """Lines of Python that ran; what C code does inside a line is not seen."""

    count = 0


@contextmanager
def counting() -> Iterator[Steps]:
    """Count the lines of all functions that are called from now on in this thread."""
    steps = Steps()

    def trace(_frame: FrameType, event: str, _argument: Any) -> Any:
        steps.count += event == "line"
        return trace

    before = sys.gettrace()
    # A collection would run the finalizers of other tests' garbage, and their lines would count.
    gc.disable()
    sys.settrace(trace)
    try:
        yield steps
    finally:
        sys.settrace(before)
        gc.enable()


def count_steps(work: Callable[[], object]) -> int:
    """The steps of a function."""
    with counting() as steps:
        work()
    return steps.count


def assert_linear(work: Callable[[int], Callable[[], object]], size: int) -> None:
    """Work of twice the size takes at most about twice the steps.

    `work` prepares the work of a size, which is not counted.
    """
    once, twice = count_steps(work(size)), count_steps(work(2 * size))
    assert twice <= 2.1 * once, f"{once} steps for {size}, {twice} for {2 * size}"
