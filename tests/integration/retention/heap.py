"""Searches all objects of this process, garbage too, for the marks of requests and answers."""

import gc
import re
import sys
import time
from collections import defaultdict, deque
from contextlib import contextmanager
from inspect import CO_OPTIMIZED
from types import FrameType, ModuleType

from google.protobuf.message import Message

from pykvd.net.http import HttpLimits
from tests.integration.retention.census import describe_cycle, garbage, names

#: A request's mark, and a stored value's: as it is and in base64. The pattern is no match itself.
_MARKS = r"KEP[T]<[^>]*>|STORE[D]STORED|U1RPUkV[E]U1RPUkVE"
_IN_TEXT, _IN_BYTES = re.compile(_MARKS), re.compile(_MARKS.encode())
#: A request whose client leaves during its login is kept until `half_closed_timeout`.
PATIENCE_S = HttpLimits().half_closed_timeout + 3.0


def mark(label):
    """Bytes for a request, by which `kept` names it."""
    return b"%s<%s>" % (b"KEPT", label.encode())


def stored(size):
    """A value by which answers are known."""
    return b"STORED" * (size // 6)


@contextmanager
def collector_off():
    """For a block, which begins without garbage."""
    gc.collect()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def assert_nothing_kept(search):
    """Wait until `search`, which is `kept` in some process, finds nothing."""
    deadline, pause = time.monotonic() + PATIENCE_S, 0.1
    while found := search():
        if time.monotonic() > deadline or any(each.startswith("cycle") for each in found):
            raise AssertionError("\n".join(["", *found]))
        time.sleep(pause := 2 * pause)


def kept():
    """A line for each chain or cycle of objects that keeps a request or an answer."""
    return _describe(_marked) or _describe(_messages_in_garbage)


def _marked():
    roots = gc.get_objects()
    roots += _running_frames()
    return roots, [(each, label) for each in _leaves(roots) if (label := _mark_of(each))]


def _messages_in_garbage():
    """Answers without values have no mark."""
    roots = garbage()
    return roots, [(it, "a message") for it in _leaves(roots) if issubclass(type(it), Message)]


def _running_frames():
    own = sys._getframe()
    for frame in sys._current_frames().values():
        while frame is not None and frame is not own:
            if frame.f_code.co_flags & CO_OPTIMIZED:
                yield frame
            frame = frame.f_back


def _referents(holder):
    if type(holder) is not FrameType or gc.is_tracked(holder):
        return gc.get_referents(holder)
    copy = holder.f_locals  # the collector does not look into a running function
    values = list(copy.values())
    if type(copy) is dict:
        copy.clear()
    return values


def _leaves(roots):
    """The roots, and what they hold but the collector does not list."""
    level, seen = roots, set()
    while level:
        yield from level
        held = gc.get_referents(*level)
        held += (it for each in level if type(each) is FrameType for it in _referents(each))
        new = {id(each): each for each in held if not gc.is_tracked(each) and id(each) not in seen}
        seen |= new.keys()
        level = list(new.values())


def _mark_of(each):
    kind = type(each)
    if kind is str:
        found = _IN_TEXT.search(each)
    elif kind in (bytes, bytearray):
        found = _IN_BYTES.search(bytes(each))
    else:
        found = issubclass(kind, Message) and _IN_BYTES.search(each.SerializePartialToString())
    return found and ascii(found[0][4:]).strip("b'<>")


# Why an object is alive


def _describe(search):
    roots, found = search()
    if not found:
        return []
    holders = defaultdict(list)
    for holder in _leaves(roots):
        for each in _referents(holder):
            holders[id(each)].append(holder)
    labels = defaultdict(set)
    for each, label in found:
        labels[_cause(each, holders)].add(label)
    holders.clear()
    return [f"{cause} keeps {sorted(some)[:3]}" for cause, some in labels.items()]


def _cause(start, holders):
    chains = list(_chains(start, holders))
    for chain in chains:
        is_running = type(chain[0]) is FrameType and not gc.is_tracked(chain[0])
        if is_running or issubclass(type(chain[0]), ModuleType):
            return " > ".join(names(chain))
    for chain in chains:
        for cycle in _chains(chain[0], holders):
            if any(each is chain[0] for each in holders[id(cycle[0])]):
                return describe_cycle(cycle)
    return " > ".join(names(chains[-1]))


def _chains(start, holders):
    """The shortest chain from each object that leads to `start`, the nearest first."""
    waiting, seen = deque([(start,)]), {id(start)}
    while waiting:
        yield (chain := waiting.popleft())
        for holder in holders[id(chain[0])]:
            if id(holder) not in seen:
                seen.add(id(holder))
                waiting.append((holder, *chain))
