"""Objects that a program drops are closed in another thread."""

import _thread
from functools import partial
from queue import SimpleQueue

from pykvd.client.runtime.finalizers import Finalizers


class Owner:
    pass


def test_each_garbage_collected_object_has_its_finalizer_run():
    finalizers, closed, owners = Finalizers(), SimpleQueue(), {name: Owner() for name in "abc"}
    for name in "abc":
        finalizers.add(owners[name], partial(closed.put, name))
    for name in "bac":
        del owners[name]
        assert closed.get(timeout=30) == name


def test_thousands_of_dropped_objects_are_closed_by_one_thread_at_a_time(monkeypatch):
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
