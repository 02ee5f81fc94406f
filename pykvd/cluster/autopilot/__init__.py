"""Pure decisions about members: who may start a cluster, join it, be removed from it, or lead it.

Read `startup_policy`, `relations`, `bootstrap`, `changes` and `leadership`.
"""
