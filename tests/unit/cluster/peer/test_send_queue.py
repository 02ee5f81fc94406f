"""The queue of one peer: order, bounds, and what is lost first."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from pykvd.cluster.peer import PeerLimits
from pykvd.cluster.peer.send_queue import RESENT, SendQueue, message_bytes
from pykvd.config.sizes import MAX_REQUEST_BYTES
from pykvd.raft import Entry, EntryKind, Message, MessageKind


def make(kind: MessageKind, number: int, size: int = 0) -> Message:
    entries = (Entry(1, 1, EntryKind.NORMAL, bytes(size)),) if size else ()
    return Message(kind, 2, 1, index=number, entries=entries)


def test_a_full_queue_drops_the_oldest_message_that_raft_resends() -> None:
    queue = SendQueue(max_bytes=1 << 20, max_messages=3)
    vote = make(MessageKind.VOTE, 1)
    first, second, third = (make(MessageKind.APPEND, number) for number in (2, 3, 4))
    assert [queue.push(message) for message in (vote, first, second, third)] == [0, 0, 0, 1]
    assert queue.take(1 << 20) == [vote, second, third]


def test_a_full_queue_without_resendable_messages_drops_the_oldest() -> None:
    queue = SendQueue(max_bytes=1 << 20, max_messages=2)
    votes = [make(MessageKind.VOTE, number) for number in range(3)]
    for vote in votes:
        queue.push(vote)
    assert queue.take(1 << 20) == votes[1:]


def test_a_message_above_the_queues_byte_limit_is_kept_and_evicts_the_others() -> None:
    queue = SendQueue(max_bytes=1000, max_messages=10)
    assert queue.push(make(MessageKind.HEARTBEAT, 1)) == 0
    large = make(MessageKind.APPEND, 2, 5000)
    assert queue.push(large) == 1
    assert queue.take(10) == [large]
    assert not queue


def test_dequeuing_for_a_peer_returns_messages_up_to_the_batch_size_but_at_least_one() -> None:
    queue = SendQueue(max_bytes=1 << 20, max_messages=10)
    messages = [make(MessageKind.APPEND, number, 400) for number in range(5)]
    for message in messages:
        queue.push(message)
    assert queue.take(1000) == messages[:2]
    assert queue.take(1) == messages[2:3]
    assert queue.clear() == 2
    assert queue.size == 0


@given(
    st.lists(
        st.tuples(st.sampled_from(MessageKind), st.integers(0, 300)) | st.integers(1, 500)  # a take
    )
)
def test_queue_limits_and_message_order_hold_under_random_operations(
    steps: list[tuple[MessageKind, int] | int],
) -> None:
    queue = SendQueue(max_bytes=800, max_messages=5)
    pushed, taken, dropped, superseded, pending = 0, [], 0, 0, []
    last = None
    for step in steps:
        if isinstance(step, int):
            taken += queue.take(step)
        else:
            pushed += 1
            commits = step[0] in {MessageKind.APPEND, MessageKind.COMMIT}
            superseded += bool(queue) and last is MessageKind.COMMIT and commits
            superseded += bool(queue) and last is step[0] is MessageKind.APPEND_RESPONSE
            dropped += queue.push(make(step[0], pushed, step[1]))
            last = step[0]
        assert len(queue) <= 5
        assert queue.size <= 800 or len(queue) == 1
    while queue:
        pending += queue.take(1)
    assert queue.size == 0
    order = [message.index for message in taken + pending]
    assert order == sorted(set(order))
    assert len(order) + dropped + superseded == pushed
    repeats = any(not isinstance(step, int) and step[0] in RESENT for step in steps)
    if not (repeats or dropped or superseded):
        assert order == list(range(1, pushed + 1))


def test_a_queued_commit_message_is_dropped_if_the_next_message_carries_its_commit_index() -> None:
    """Only by what follows at once, in the same term, and says no less."""
    commit = make(MessageKind.COMMIT, 1, 0)
    later = {
        make(MessageKind.APPEND, 2, 10): True,
        make(MessageKind.COMMIT, 2, 0): True,
        make(MessageKind.HEARTBEAT, 2, 0): False,
        replace(make(MessageKind.APPEND, 2, 0), term=9): False,
    }
    for message, enough in later.items():
        queue = SendQueue(max_bytes=1000, max_messages=10)
        queue.push(replace(commit, commit=7))
        assert queue.push(replace(message, commit=7)) == 0
        assert len(queue) == (1 if enough else 2)
        queue.push(replace(message, commit=6))
        assert queue.take(1000)[-1].commit == 6
        assert queue.size == 0


def test_the_estimated_message_size_is_close_to_the_encoded_size() -> None:
    from pykvd.raft import encode_message

    message = make(MessageKind.APPEND, 1, 1000)
    assert abs(message_bytes(message) - len(encode_message(message))) < 8


def test_an_append_of_the_maximum_request_size_is_not_evicted_by_later_heartbeats() -> None:
    limits = PeerLimits()
    largest = make(MessageKind.APPEND, 1, MAX_REQUEST_BYTES)
    assert message_bytes(largest) < limits.max_message_bytes
    queue = SendQueue(limits.queue_bytes, limits.queue_messages)
    queue.push(largest)
    assert sum(queue.push(make(MessageKind.HEARTBEAT, n)) for n in range(100)) == 0
    assert len(queue.take(limits.max_batch_bytes)) == 100
    assert queue.take(limits.max_batch_bytes) == [largest]


def test_heartbeats_overtake_queued_large_appends() -> None:
    queue = SendQueue(max_bytes=8 << 20, max_messages=10)
    appends = [make(MessageKind.APPEND, number, 1 << 20) for number in range(3)]
    beats = [make(MessageKind.HEARTBEAT, 4), make(MessageKind.HEARTBEAT_RESPONSE, 5)]
    for message in (*appends, *beats):
        queue.push(message)
    assert queue.take(8 << 20) == beats + appends


def test_an_append_response_replaces_a_queued_one_only_if_it_acks_more_in_the_same_term() -> None:
    answer = make(MessageKind.APPEND_RESPONSE, 5)
    refusal = replace(answer, reject=True)
    for first, second, enough in [
        (answer, replace(answer, index=6), True),
        (answer, replace(answer, index=4), False),
        (answer, replace(answer, term=9), False),
        (answer, make(MessageKind.HEARTBEAT_RESPONSE, 6), False),
        (answer, refusal, False),
        (refusal, answer, False),
    ]:
        queue = SendQueue(max_bytes=1000, max_messages=10)
        queue.push(first)
        queue.push(second)
        assert queue.take(1000) == ([second] if enough else [first, second])
