"""Each argument of each method, given wrong values of every kind: named, and nothing is sent."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

import pytest

from pykvd.client import Client, EtcdError
from pykvd.client.options import RangeOptions
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from tests.unit.client.arguments import KINDS, VALID

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

WRONG: list[object] = [
    object(), 3.5, float("nan"), float("inf"), -(2**70), 2**70, -1, None, True,
    b"\xff", "\ud800", "", "x", [], ["x"], [5], (), {},
]  # fmt: skip
OTHERS = {
    "prefix": "end",
    "ignore_value": "value",
    "ignore_lease": "lease",
    "ttl": "grace",
    "at": "revision",
}
"""What the message names where two arguments do not go together."""


class Sent:
    """A transport that only notes that something was sent."""

    def __init__(self) -> None:
        self.calls = 0

    def unary(self, *_: object) -> bytes:
        self.calls += 1
        raise CallError(Code.UNIMPLEMENTED, "sent")

    stream: Any = unary

    def close(self) -> None:
        pass


TRANSPORT = Sent()


def owners(client: Client) -> Iterator[object]:
    yield from (client, client.cluster, client.maintenance, client.auth)
    yield from (client.lock("n"), client.election("n"), client.barrier("n"), client.queue("n"))
    yield from (client.double_barrier("n", 2), client.priority_queue("n"), client.semaphore("n", 2))


def cases() -> Iterator[Any]:
    """All methods with all their arguments."""
    for owner in owners(Client(transport=TRANSPORT)):
        for name, method in inspect.getmembers(owner, inspect.ismethod):
            if name.startswith("_") or name in ("close", "from_env"):
                continue
            arguments = list(inspect.signature(method).parameters)
            if "options" in arguments:
                arguments += RangeOptions.__annotations__
            for argument in arguments:
                if argument != "options":
                    yield pytest.param(
                        method, argument, id=f"{type(owner).__name__}.{name}-{argument}"
                    )


@pytest.mark.parametrize(("method", "argument"), list(cases()))
@pytest.mark.filterwarnings("ignore:the result of snapshot")
def test_a_wrong_argument_to_any_method_is_named_in_the_error_and_never_sent(
    method: Callable[..., Any], argument: str
) -> None:
    given = {
        name: KINDS.get(method.__name__, "read") if name == "kind" else VALID[name]
        for name, parameter in inspect.signature(method).parameters.items()
        if parameter.default is parameter.empty and parameter.kind is not parameter.VAR_KEYWORD
    }
    if method.__name__ == "revert" and argument != "at":
        given["revision"] = 1
    if method.__name__ == "result":
        given["key"] = method.__self__.put_operation("", *[1] * ("Priority" in repr(method))).key
    for wrong in WRONG:
        before = TRANSPORT.calls
        failure = outcome(method, {**given, argument: wrong})
        if isinstance(failure, TypeError | ValueError):
            named = (f"{argument}: ", f"{OTHERS.get(argument)}: ")
            assert (str(failure).startswith(named), TRANSPORT.calls) == (True, before), failure
        else:  # it was good enough to be sent
            assert failure is None or isinstance(failure, EtcdError), failure


@pytest.mark.parametrize("argument", ["endpoints", "user", "tls", "timeout", "max_request_bytes"])
def test_a_wrong_constructor_argument_is_named_in_the_error(argument: str) -> None:
    for wrong in WRONG:
        password = "p" if argument == "user" else None
        failure = outcome(Client, {"password": password, argument: wrong})
        if failure is not None:
            assert isinstance(failure, TypeError | ValueError)
            assert str(failure).startswith(argument.removesuffix("s")), failure


def outcome(method: Callable[..., Any], arguments: dict[str, object]) -> Exception | None:
    """What it raises."""
    try:
        result = method(**arguments)
        if inspect.isgenerator(result):
            next(result)
    except Exception as failure:  # noqa: BLE001 - that is what is looked at
        return failure
    return None
