"""What a member makes of the v3 keys: TTLs by its own clock, whatever others believe it is."""

import json

from pykvd.api.v2.records import EVENTS, LEASES, NODES
from pykvd.api.v2.state import FIRST_INDEX, Record, State

HOURS_AGO = "2001-01-01T00:00:00Z"


class Clock:
    """Seconds that a test moves on."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now

    def stamp(self, seconds: float) -> str:
        return f"in {seconds:g} s at {self.now:g}"


def written(path: str, index: int, revision: int, **more: object) -> list[Record]:
    """The records of one change by a member whose clock is wrong."""
    node = {"key": path, "value": "x", **more, "modifiedIndex": index, "createdIndex": index}
    event = {"action": "set", "node": node}
    return [
        Record(NODES + path.encode(), json.dumps(node | {"lease": "a"}).encode(), revision),
        Record(LEASES + b"a", path.encode(), revision),
        Record(EVENTS + b"%03d" % (index % 1000), json.dumps(event).encode(), revision),
    ]


def test_a_v2_ttl_counts_from_local_apply_time_even_if_the_stored_expiration_has_passed() -> None:
    clock = Clock()
    state = State(clock, clock.stamp)
    state.load([])
    assert state.tree.index == FIRST_INDEX
    assert not state.apply(written("/a", 4, 10, expiration=HOURS_AGO, ttl=10))
    node, event = state.tree.find("/a"), state.watches.history[-1]
    assert node.expiry == (110.0, "in 10 s at 100")
    assert event.node["expiration"] == "in 10 s at 100"
    clock.now += 7
    assert state.apply([Record(LEASES + b"a", None, 11)]) == [10]  # to be expired now


def test_reloading_v2_state_detects_keys_whose_lease_expired_in_the_meantime() -> None:
    clock = Clock()
    state = State(clock, clock.stamp)
    alive = written("/a", 4, 10, expiration=HOURS_AGO, ttl=10)
    assert state.load(alive) == []
    assert state.load([alive[0], alive[2]]) == [10]
    assert [event.index for event in state.watches.history] == [4]


def test_members_agree_on_the_next_events_key_although_one_has_restarted_since_a_revert() -> None:
    clock = Clock()
    running, restarted = State(clock, clock.stamp), State(clock, clock.stamp)
    running.load([*written("/a", 1004, 10), *written("/a", 1005, 11)])
    reverted = written("/a", 5, 12)[-1]
    running.apply([reverted])
    restarted.load([*written("/a", 1004, 10), reverted])
    assert (running.tree.index, restarted.tree.index) == (1005, 1004)
    assert running.stored_index == restarted.stored_index == 1004

    running.apply(written("/b", 1005, 13))  # by the restarted member

    assert running.watches.history[-1].key == "/b"


def test_an_event_is_delivered_if_a_mirror_writes_it_a_transaction_after_its_node() -> None:
    clock = Clock()
    state = State(clock, clock.stamp)
    state.load(written("/a", 4, 10))

    state.apply(written("/b", 5, 11)[:-1])
    state.apply(written("/b", 5, 12)[-1:])

    assert [event.key for event in state.watches.history] == ["/a", "/b"]


def test_a_mirrored_event_is_delivered_although_the_destination_has_used_its_index() -> None:
    clock = Clock()
    state = State(clock, clock.stamp)
    state.load(written("/own", 4, 10))

    state.apply(written("/mirrored", 4, 11))

    assert [event.key for event in state.watches.history] == ["/own", "/mirrored"]


def test_a_writer_with_a_low_index_does_not_take_others_below_the_stored_events() -> None:
    clock = Clock()
    state = State(clock, clock.stamp)
    state.load(written("/a", 1004, 10))

    state.apply(written("/b", 6, 11))  # by a member of 0.12.0, after a revert

    assert (state.watches.history[-1].key, state.tree.index) == ("/b", 1004)
