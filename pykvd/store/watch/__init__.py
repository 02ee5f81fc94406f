"""Watches: the watchers of keys, and the revision up to which each has got events."""
