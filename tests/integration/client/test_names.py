"""Every pair of recipes and data whose names meet is independent, intended, or loud."""

import warnings
from contextlib import ExitStack, suppress

import pytest

from pykvd.client import Client, QueueEmpty, errors
from pykvd.client.locks import line

HOLDERS = {"lock", "semaphore", "election", "double"}
KEYS = {"data", "ttl", "register"}
QUEUES = {"queue", "pqueue"}
KINDS = sorted(HOLDERS | KEYS | QUEUES | {"barrier"})
TAKES = [f"{queue} {call}" for queue in sorted(QUEUES) for call in ("get", "claim", "clear")]
USES = ["lock", "semaphore", "election", "leader", "barrier", "double", "register", *TAKES]
#: The name of what exists, and of what is used.
PLACES = {"same": ("a", "a"), "below": ("a/b", "a"), "above": ("a", "a/b"), "beside": ("a-b", "a")}


def create(stack, db, what, name):
    {
        "data": lambda: db.put(name, "data"),
        "ttl": lambda: db.put(name, "data", ttl=600),
        "register": lambda: stack.enter_context(db.register(name, "here")),
        "lock": lambda: stack.enter_context(db.lock(name, on_lost="raise")),
        "semaphore": lambda: stack.enter_context(db.semaphore(name, 2, on_lost="raise")),
        "election": lambda: stack.enter_context(db.election(name, value="me", on_lost="raise")),
        "double": lambda: stack.enter_context(db.double_barrier(name, 1)),
        "barrier": lambda: db.barrier(name).hold(),
        "queue": lambda: db.queue(name).put("job"),
        "pqueue": lambda: db.priority_queue(name).put("job", 1),
    }[what]()


def is_affected(db, use, name, timeout):
    """Whether the use goes otherwise than in an empty store."""
    match use.split():
        case ["lock" | "semaphore" | "election"]:
            n = [2] if use == "semaphore" else []
            with suppress(TimeoutError), getattr(db, use)(name, *n, timeout=timeout):
                return False
            return True
        case ["leader"]:
            with suppress(errors.ElectionNoLeader):
                return bool(db.election(name).leader())
        case ["barrier"]:
            db.barrier(name).release()
        case ["double"]:
            with db.double_barrier(name, 1):
                pass
        case ["register"]:
            with db.register(name, "there"):
                pass
        case [kind, call]:
            queue = db.queue(name) if kind == "queue" else db.priority_queue(name)
            if call == "clear":
                return queue.clear() > 0
            with suppress(QueueEmpty):
                if call == "get":
                    return queue.get(blocking=False) is not None
                with queue.claim(blocking=False, attempts=3):
                    return True
    return False


def expected(what, use, place):
    if place in {"above", "beside"}:
        return "independent"
    if use in TAKES:
        return "intended" if what in QUEUES and place == "same" else "independent"
    if place == "below":
        waits = use in {"lock", "election", "leader"} and what in HOLDERS | {"ttl", "register"}
        return "warning" if waits else "independent"
    for whats, uses, outcome in [
        ({"lock", "election"}, {"lock", "election", "leader"}, "intended"),
        ({"lock", "election"}, {"semaphore"}, "SemaphoreMismatch"),
        ({"semaphore"}, {"lock", "election"}, "SemaphoreMismatch"),
        ({"semaphore"}, {"leader"}, "warning"),
        ({"double"}, {"lock", "election", "leader"}, "warning"),
        ({"double"}, {"double"}, "TooManyClients"),
        (KEYS, {"barrier"}, "NameConflict"),
        (KEYS, {"register"}, "intended"),
        ({"barrier"}, {"barrier", "register"}, "intended"),
    ]:
        if what in whats and use in uses:
            return outcome
    return "independent"


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("what", KINDS)
def test_recipes_with_overlapping_key_names_never_interfere_without_an_error_or_warning(
    server, name, what, place, monkeypatch
):
    monkeypatch.setattr(line, "LONG_WAIT_S", 0)
    first, second = PLACES[place]

    def outcome(use):
        db = user.namespace(f"{name}{use}/")
        timeout = 60 if expected(what, use, place) == "independent" else 1
        with ExitStack() as stack, warnings.catch_warnings(record=True, action="always") as seen:
            create(stack, owner.namespace(f"{name}{use}/"), what, first)
            before = db.range("", prefix=True).kvs
            try:
                affected = is_affected(db, use, second, timeout)
            except errors.EtcdError as error:
                assert db.range("", prefix=True).kvs == before
                return type(error).__name__
            affected |= db.range("", prefix=True).kvs != before
        if seen:
            assert [(each.category, each.filename) for each in seen] == [(RuntimeWarning, __file__)]
            return "warning"
        return "intended" if affected else "independent"

    with Client(server.endpoint) as owner, Client(server.endpoint) as user:
        outcomes = {use: outcome(use) for use in USES}
    assert outcomes == {use: expected(what, use, place) for use in USES}
