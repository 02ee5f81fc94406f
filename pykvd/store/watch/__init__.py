"""Watches: the watchers of keys, and the revision that each has reached."""
