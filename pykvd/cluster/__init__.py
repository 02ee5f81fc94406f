"""A running member: replication, the network between members, joining, and background work.

Read `node`, `peer`, then `discovery` (joining) and `maintenance`.
"""
