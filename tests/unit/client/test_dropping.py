"""Objects that a program drops are closed in another thread."""

import _thread
from functools import partial
from queue import SimpleQueue

from pykvd.client.runtime.finalizers import Finalizers


class Owner:
    pass


def test_the_close_callback_of_a_client_resource_runs_when_its_owner_is_garbage_collected():
    finalizers, closed, owners = Finalizers(), SimpleQueue(), {name: Owner() for name in "abc"}
    for name in "abc":
        finalizers.add(owners[name], partial(closed.put, name))
    for name in "bac":
        del owners[name]
        assert closed.get(timeout=30) == name


def test_thousands_of_garbage_collected_client_resources_are_closed_by_one_thread_at_a_time(
    monkeypatch,
):
    finalizers, starts, closed = Finalizers(), [], []
    late, owners = [Owner()], [Owner() for _ in range(2000)]
    with monkeypatch.context() as patch:
        patch.setattr(_thread, "start_new_thread", lambda work, _: starts.append(work))
        finalizers.add(late[0], partial(closed.append, "late"))
        finalizers.add(owners[0], late.clear)
        for number in range(2000):
            finalizers.add(owners[number], partial(closed.append, number))
    owners.clear()
    for expected in ([*range(2000)], [*range(2000), "late"]):
        assert len(starts) == 1
        starts.pop()()
        assert closed == expected
    assert not starts
