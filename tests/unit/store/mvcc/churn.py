"""Keys that come and go, and the check that a store's memory stops growing."""

import gc
import sys
from types import FunctionType, ModuleType

from pykvd.store.mvcc.index import CHURN_KEPT
from tests.unit.store.mvcc.disk import Disk

#: Without compactions, `Index` would forget the keys of so many rounds at a time.
CYCLE = 5


def bytes_of(root):
    """The size of all data that an object refers to."""
    seen, found = {}, [root]
    while found:
        new = {id(each): each for each in found if id(each) not in seen}
        seen |= new
        code = type, ModuleType, FunctionType
        found = gc.get_referents(*(each for each in new.values() if not isinstance(each, code)))
    return sum(map(sys.getsizeof, seen.values()))


def churn(disk, number, count):
    store, keys = disk.store, [b"/pods/%03d-%05d" % (number, each) for each in range(count)]
    for some, lease in ((keys, 0), (keys[::10], 7)):
        store.begin()
        for key in some:
            store.put(key, b"value", lease)
        store.end()
    store.begin()
    store.delete(*keys)
    store.end()
    store.compact(store.revision - 1)
    list(store.sweep(1000))
    disk.commit()


def assert_memory_levels_off(churn_kept):
    disk, sizes = Disk(recent_bytes=(1 << 20) * churn_kept // CHURN_KEPT), []
    try:
        for number in range(1, 4 * CYCLE + 2):
            churn(disk, number, churn_kept // 10)
            if number % (2 * CYCLE) == 1:
                sizes.append(bytes_of(disk.store))
    finally:
        disk.remove()
    first, filled, later = sizes
    assert filled < 1.5 * first
    assert later < 1.03 * filled
