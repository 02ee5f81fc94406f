"""What the server has really done: every change of a key, which the checks compare clients with."""

from bisect import bisect_right
from collections import defaultdict
from typing import NamedTuple

from pykvd.pb.kv_pb2 import KeyValue


class Change(NamedTuple):
    time: float
    kv: KeyValue
    """After the change; a deletion has only `key` and `mod_revision`."""
    deleted: bool


class History:
    """All changes in order, beyond compactions and restarts."""

    def __init__(self):
        self.changes = []
        self.revision = 1
        self.expired = set()
        """The leases that the server has ended because nobody renewed them."""
        self.puts = defaultdict(list)
        """By value, the keys that were put with it."""
        self._states = [{}, {}]
        self._times = [-1.0, -1.0]

    def __iter__(self):
        return iter(self.changes)

    def add(self, revision, changes):
        """Note a revision, unless a start only applies it again."""
        if revision > self.revision:
            assert revision == self.revision + 1
            state = dict(self._states[-1])
            for change in changes:
                state.pop(change.kv.key, None)
                if not change.deleted:
                    state[change.kv.key] = change.kv
                    self.puts[change.kv.value].append(change.kv)
            self.revision = revision
            self.changes += changes
            self._states.append(state)
            self._times.append(changes[0].time)

    def at(self, revision, prefix=b""):
        """The keys with a prefix as of a revision, the oldest first."""
        found = [kv for key, kv in self._states[revision].items() if key.startswith(prefix)]
        return sorted(found, key=lambda kv: kv.create_revision)

    def now(self, prefix=b""):
        return self.at(self.revision, prefix)

    def since(self, revision, prefix=b""):
        """Each state of a prefix from a revision on."""
        return [self.at(each, prefix) for each in range(revision, self.revision + 1)]

    def has(self, kv, revision=None):
        """Whether a key is still the one that was created then."""
        found = self._states[revision or self.revision].get(kv.key)
        return found is not None and found.create_revision == kv.create_revision

    def time_of(self, revision):
        return self._times[revision]

    def revision_at(self, time):
        return max(1, bisect_right(self._times, time) - 1)

    def end_of(self, kv):
        """The revision that deleted a key; None while it is there."""
        later = range(kv.mod_revision, self.revision + 1)
        return next((each for each in later if not self.has(kv, each)), None)
