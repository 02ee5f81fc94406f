"""The clients call nothing that an application's tests commonly patch."""

import asyncio
import inspect
import os
import re
import sys
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from pkgutil import resolve_name
from unittest import mock

import pytest

import pykvd
from pykvd.client import EtcdError
from tests.harness import free_port
from tests.integration.client.blocked import Blocked, Making
from tests.integration.daemon.processes import kill
from tests.unit.client.arguments import KINDS, VALID

CLOCKS = ("time", "monotonic", "perf_counter")
PATCHED = (
    *(f"time.{clock}{unit}" for clock in CLOCKS for unit in ("", "_ns")),
    *("time.sleep", "asyncio.sleep", "uuid.uuid4", "secrets.token_hex", "os.urandom"),
    *(f"random.{each}" for each in ("random", "uniform", "randint", "choice", "shuffle")),
)
PACKAGE = Path(pykvd.__file__).parent
PUBLIC = ("pykvd.client.aio", "pykvd.client.sync", "pykvd.daemon")
#: The test itself opens and closes, and the client calls `start`.
LEFT_OUT = {"close", "wait_stopped", "from_env", "start"}
#: These would leave the server without a quorum, or refusing writes.
HARMFUL = {"Cluster.add", "Maintenance.arm"}


@pytest.fixture
def patched_calls():
    """The places in pykvd that have called a patched function."""
    places = set()

    def spy(name, real, *args, **kwargs):
        frame = sys._getframe(1)
        if frame.f_code.co_filename.startswith(f"{PACKAGE}{os.sep}"):
            places.add(f"{frame.f_code.co_qualname} calls {name}")
        return real(*args, **kwargs)

    with ExitStack() as patches:
        for name in PATCHED:
            patches.enter_context(mock.patch(name, partial(spy, name, resolve_name(name))))
        yield places


def is_client(target):
    return isinstance(target, pykvd.Client | pykvd.AsyncClient)


class Walk:
    """Calls each public method of an object, and of each kind of object that it gives."""

    def __init__(self, is_async):
        self.called, self._kinds, self._numbers = set(), set(), count()
        self._valid = VALID | {"count": 1}
        for name in ("work", "function"):
            self._valid[name] = (mock.AsyncMock if is_async else mock.Mock)()

    def visit(self, owner):
        target = owner._target if isinstance(owner, Blocked) else owner
        kind = type(target)
        if kind in self._kinds or not kind.__module__.startswith(PUBLIC):
            return
        self._kinds.add(kind)
        for name in dir(target):
            if not name.startswith("_") and name not in LEFT_OUT:
                self._use(owner, name, getattr(target, name), f"{kind.__name__}.{name}")
        if not is_client(target) and {"__aenter__", "__enter__"} & {*dir(kind)}:
            with suppress(TimeoutError, EtcdError), owner:
                pass

    def _use(self, owner, name, member, title):
        if not inspect.ismethod(member):
            self.visit(getattr(owner, name))
        elif title not in HARMFUL:
            self.called.add(title)
            with suppress(EtcdError, TimeoutError, RuntimeError, TypeError, ValueError):
                self.visit(getattr(owner, name)(**self._arguments(member)))

    def _arguments(self, method):
        valid = self._valid | {"name": f"n{next(self._numbers)}"}
        valid["timeout"] = 60 if is_client(method.__self__) else 0.2  # only the others wait
        valid["kind"] = KINDS.get(method.__name__, "read")
        looks = count()
        valid["stop"] = mock.Mock(is_set=lambda: next(looks) > 5)  # or `work` would never return
        return {
            name: valid.get(name, "x")
            for name, each in inspect.signature(method).parameters.items()
            if name in {"timeout", "stop"} or (each.default is each.empty and "*" not in str(each))
        }


@pytest.mark.filterwarnings(
    "ignore::RuntimeWarning", "ignore::pykvd.client.errors.LeaseLostWarning"
)
@pytest.mark.parametrize("kind", ["sync", "async"])
def test_no_client_call_uses_a_function_that_applications_commonly_mock(path, patched_calls, kind):
    make, walk = Making(kind), Walk(is_async=kind == "async")
    with ExitStack() as stack:
        stack.callback(make.close)
        if kind == "sync":
            db = pykvd.open(path)
        else:
            db = Blocked(make._loop, make._loop.run(asyncio.wait_for(pykvd.open_async(path), 60)))
        stack.callback(db.wait_stopped)
        walk.visit(db)
        kill(path)
        db.put("after", "a restart", timeout=60)
        with pytest.raises(EtcdError):
            make(f"127.0.0.1:{free_port()}", wait_for_server=True, timeout=0.2).get("retried")
    assert {"Lock.acquire", "Queue.put", "Lease.revoke", "Maintenance.status"} <= walk.called
    assert not patched_calls


def test_client_source_calls_no_function_that_applications_commonly_patch():
    call = re.compile(rf"(?<![\w.`])({'|'.join(map(re.escape, PATCHED))})\(")
    in_callers = ("aio", "attachment", "owned_locks", "spawning", "location")
    files = [*PACKAGE.glob("client/**/*.py"), *(PACKAGE / f"daemon/{n}.py" for n in in_callers)]
    assert not [(file.name, found) for file in files for found in call.findall(file.read_text())]
