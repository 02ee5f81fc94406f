"""Small recipes on keys, leases and watches, and the parts that the larger ones share.

`session` and `waiting` serve locks, queues and schedules, which have folders of their own.
Everything here is a plan, without I/O.
"""
