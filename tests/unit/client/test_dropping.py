"""Objects that a program drops are closed in another thread."""

from functools import partial
from queue import SimpleQueue

from pykvd.client.runtime.finalizers import Finalizers


class Owner:
    pass


def test_objects_that_are_dropped_one_after_the_other_are_closed():
    finalizers, closed, owners = Finalizers(), SimpleQueue(), {name: Owner() for name in "abc"}
    for name in "abc":
        finalizers.add(owners[name], partial(closed.put, name))
    for name in "bac":
        del owners[name]
        assert closed.get(timeout=30) == name
