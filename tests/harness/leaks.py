"""A pytest plugin: a socket, file or process that a test leaves open fails that test.

Python warns when it collects such an object, and a warning fails whichever test runs then. So the
garbage is collected at the end of each test. A shared fixture is judged with its last test.
"""

import gc
import sys
import tracemalloc
from collections.abc import Generator

import pytest


def pytest_configure() -> None:
    # Collecting the tests makes little garbage, and looking for it takes a quarter of that time.
    gc.disable()


def pytest_collection_finish() -> None:
    """Exclude the imported modules and collected tests from later searches for garbage."""
    gc.freeze()
    # As the server does: with the default of 700 much time goes into looking for garbage.
    gc.set_threshold(50_000, 5)
    gc.enable()


# Outermost, because pytest holds the log records of a test until its own teardown ends.
@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Function, nextitem: pytest.Item | None) -> Generator[None]:
    try:
        yield
    finally:
        leaks = _collect(item)
    if nextitem and nextitem.path != item.path:
        gc.freeze()  # what outlives a file is mostly caches, which would slow each search down
    if leaks:
        hint = "`python -X tracemalloc=20 -m pytest` shows where"
        pytest.fail("\n".join([f"the test left something open ({hint}):", *leaks]), pytrace=False)


def _collect(item: pytest.Function) -> list[str]:
    """Free what the test made, and return the errors and warnings of the finalizers."""
    found: list[str] = []
    usual, sys.unraisablehook = sys.unraisablehook, lambda each: found.append(_describe(each))
    try:
        # pytest would hold the fixtures' values, and the frames of a failure, into the next test.
        item.funcargs.clear()
        for name in ("last_exc", "last_value", "last_traceback"):
            setattr(sys, name, None)
        gc.collect()
    finally:
        sys.unraisablehook = usual
    return found


def _describe(error: "sys.UnraisableHookArgs") -> str:
    made = tracemalloc.get_object_traceback(error.object)
    return "\n".join([repr(error.exc_value), *(made.format() if made else ())])
