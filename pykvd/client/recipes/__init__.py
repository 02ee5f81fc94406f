"""Small recipes on keys, leases and watches, and the parts that the larger ones share.

`session` and `waiting` serve locks, queues and schedules, which have folders of their own. A
*recipe* is a coordination tool that the client builds from the store's basic calls. The code here
does no I/O itself: it consists of plans (see `core.steps`).
"""
