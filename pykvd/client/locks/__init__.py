"""Locks, semaphores, elections and barriers: the recipes in which clients wait for each other.

Keys are laid out as in the recipes of etcd's Go client (`concurrency` and `recipes`), so that
programs in Go and Python can share a lock. The code here does no I/O itself: it consists of plans
(see `core.steps`). Read `line` and `contender`, then `mutex`; `election` is built in the same way.
"""
