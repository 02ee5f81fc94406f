"""Counts the objects of this process, and names the reference cycles among its garbage."""

import gc
from collections import Counter
from graphlib import CycleError, TopologicalSorter
from types import FrameType


def instances():
    """The number of objects by class, garbage too."""
    counts = Counter()
    for kind, count in Counter(map(type, gc.get_objects())).items():
        counts[f"{kind.__module__}.{kind.__qualname__}"] += count
    return counts


def garbage():
    """What only the collector can free; it is garbage again once the list is dropped."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    found, gc.garbage[:] = gc.garbage[:], []
    return found


def cycles():
    """Collect the garbage; returns a line for each kind of cycle in it."""
    found = sorted(_cycles_among(garbage()))
    gc.collect()
    return found


def _cycles_among(objects):
    # Imports leave classes behind, each of which is a cycle.
    by_id = {id(each): each for each in objects if not issubclass(type(each), type)}
    holds = {key: by_id.keys() & map(id, gc.get_referents(each)) for key, each in by_id.items()}
    labels = {key: names([each]) for key, each in by_id.items()}
    while True:
        try:
            TopologicalSorter(holds).prepare()
        except CycleError as error:
            cycle = [by_id[key] for key in error.args[1][:0:-1]]
            yield describe_cycle(cycle)
            known = [min(names(cycle))]  # there may be thousands like it
            holds = {key: it for key, it in holds.items() if labels[key] != known}
        else:
            return


def describe_cycle(cycle):
    """The same line wherever the cycle is entered."""
    found = names(cycle)
    first = found.index(min(found))
    return "cycle " + " > ".join(found[first:] + found[:first])


def names(chain):
    """The functions and classes of those objects that tell a reader something."""

    def name(each):
        if type(each) is FrameType:
            return f"{each.f_code.co_qualname}()"
        is_named = type(each).__name__ in ("function", "method", "coroutine", "generator")
        return each.__qualname__ if is_named else type(each).__name__

    return [each for each in map(name, chain) if each not in ("traceback", "cell", "tuple")]
