"""A load for `pykvctl check` that ends quickly."""

from collections.abc import Callable
from io import BytesIO

from pykvctl.session import Session
from pykvctl.tasks.load import Load, Pace, Results
from pykvctl.terminal.streams import Streams
from tests.harness import wait_until

WAIT_S = 60.0


def short_load(environ: dict[str, str]) -> Results:
    """A hundred pairs of four clients."""
    session = Session(Streams(BytesIO(), BytesIO(), BytesIO()), environ, {})

    def wait(answered: Callable[[], int]) -> None:
        wait_until(lambda: answered() >= 100, "all answers", WAIT_S)

    load = Load(b"/count/", 16, 16, clients=4)
    try:
        return load.run(session.client, Pace(count=100), wait)
    finally:
        session.close()
