"""The one rule for the end of a `with` block that releases something at the servers.

1. If the body has raised, that exception comes out; an error of the end is logged.
2. If it has finished, a release that reaches no server is logged. Blocks whose end is part of
   their result raise instead: claims and double barriers.

Either way a recipe's own lease is left to expire, and a key under the program's lease is deleted in
the background.

`failure` is the first argument of `__exit__`: the class of the body's exception, or None.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, TypeVar

from pykvd.client import errors
from pykvd.client.core.steps import Await, Finish
from pykvd.client.runtime.log import logger
from pykvd.client.services.cancellation import GRACE

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan

T = TypeVar("T")


def is_interrupt(failure: object) -> bool:
    """Whether a `with` block was ended by Ctrl-C, `sys.exit`, a cancellation or the like."""
    return isinstance(failure, type) and not issubclass(failure, Exception)


def logged_errors(failure: object, *, is_strict: bool) -> tuple[type[Exception], ...]:
    """Return the errors at a `with` block's end that are logged instead of raised."""
    if failure:
        return (Exception,)
    # Cancelled counts as an outage too, because a closed embedded server responds with it.
    return () if is_strict else (errors.Unavailable, errors.ClientClosed, errors.Cancelled)


def log(block: object, error: Exception) -> None:
    """Report a release that has failed."""
    text = "the end of %s has failed; what it holds is released later or ends with its lease: %s"
    # Log strings, so that a log record that someone keeps does not keep the error's frames alive.
    logger().warning(text, repr(block), repr(error))


def ending(block: object, engine: Engine, release: Plan[T], failure: object) -> Plan[T | None]:
    """Return the I/O steps that run `release` at the end of a `with` block, even a failed one.

    If the body has failed, the result is None when the release fails or is still running. After an
    interrupt, or an error while no endpoint works, the plan waits only for `GRACE`. After other
    errors it waits for the release, since the program goes on and expects to see it.
    """
    return _after_failure(block, engine, release, failure) if failure else release


def _after_failure(
    block: object, engine: Engine, release: Plan[T], failure: object
) -> Plan[T | None]:
    over = engine.watches.signal()
    result = None

    def run() -> Plan[None]:
        nonlocal result
        try:
            result = yield from release
        except errors.EtcdError as error:
            log(block, error)
        finally:
            over.set()

    with contextlib.suppress(TimeoutError):
        yield Finish(run(), engine.clock() + GRACE)
    while not (over.is_set() or is_interrupt(failure) or engine.pool.all_failed):
        with contextlib.suppress(TimeoutError):
            yield Await(over, engine.clock() + GRACE)
    return result
