"""Raft messages that several tests hand to a node."""

from pykvd.raft import ConfState, Message, MessageKind, Snapshot

SNAPSHOT = Message(MessageKind.SNAPSHOT, 2, sender=1, snapshot=Snapshot(1, 1, ConfState((1, 2))))
