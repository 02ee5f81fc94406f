"""One member under test, for which the test plays all the others."""

import random

from pykvd.raft import (
    ConfChange,
    ConfChangeKind,
    ConfChangeSingle,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Message,
    MessageKind,
    RaftConfig,
    RawNode,
    Role,
    decode_message,
    encode_message,
)


def normal(term=0, index=0):
    return Entry(term, index, EntryKind.NORMAL, b"x")


def change(term, index, node):
    """An entry that adds a learner."""
    data = change_of(ConfChangeKind.ADD_LEARNER, node).encode()
    return Entry(term, index, EntryKind.CONF_CHANGE, data)


def change_of(kind, *nodes):
    return ConfChange(tuple(ConfChangeSingle(kind, node) for node in nodes))


def run(node):
    """Persist and apply until there is nothing to do; returns the messages that were sent."""
    sent = []
    while node.has_ready():
        ready = node.ready()
        node.persisted(ready.number)
        sent += [*ready.messages, *ready.persisted_messages]
        for entry in ready.committed_entries:
            if entry.kind is EntryKind.CONF_CHANGE:
                node.apply_conf_change(ConfChange.decode(entry.data))
            node.applied_to(entry.index)
    return [decode_message(encode_message(each)) for each in sent]


def receivers(kind, messages):
    return [each.to for each in messages if each.kind is kind]


class Subject:
    """Member 1, a learner unless it is among `voters`. Its methods return what it sends.

    Its log has `entries` after two applied ones. The election timeout is 10 ticks, and its random
    part is always `delay`.
    """

    def __init__(self, *entries, voters=(1, 2, 3), term=2, delay=9, **settings):
        rng = random.Random(1)
        rng.randrange = lambda _: delay
        self.node = RawNode(
            RaftConfig(id=1, **settings),
            hard_state=HardState(term),
            conf_state=ConfState(voters, learners=() if 1 in voters else (1,)),
            snapshot_id=(0, 0),
            entries=(normal(1, 1), normal(min(term, 2), 2), *entries),
            applied=2,
            rng=rng,
        )

    def step(self, kind, sender, term=None, **fields):
        """Pass it a message, by default of its own term, and take no Ready."""
        self.node.step(Message(kind, 1, sender, term or self.node.term, **fields))

    def hears(self, kind, sender, **fields):
        self.step(kind, sender, **fields)
        return run(self.node)

    def ticks(self, count):
        for _ in range(count):
            self.node.tick()
        return run(self.node)

    def link(self, peer, link):
        self.node.report_link(peer, link)
        return run(self.node)

    def proposes(self, *sizes):
        for size in sizes:
            self.node.propose(bytes(size))
        return run(self.node)

    def reads(self):
        self.node.read_index(b"read")
        return run(self.node)

    def acknowledged(self, index, by):
        """Members confirm its log up to `index`."""
        run(self.node)
        for sender in by:
            self.step(MessageKind.APPEND_RESPONSE, sender, index=index)
        return run(self.node)


def following(*entries, **settings):
    """A follower of member 2 in term 2."""
    subject = Subject(*entries, **settings)
    subject.hears(MessageKind.HEARTBEAT, 2, hint=1)
    return subject


def leading(**settings):
    """The leader of term 3, whose first entry, 3, all members have."""
    subject = Subject(**settings)
    others = subject.node.status().conf_state.voters[1:]
    subject.hears(MessageKind.TIMEOUT_NOW, 2)
    for voter in others:
        subject.hears(MessageKind.VOTE_RESPONSE, voter)
    subject.acknowledged(3, by=others)
    assert (subject.node.role, subject.node.commit) == (Role.LEADER, 3)
    return subject
